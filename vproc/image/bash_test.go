package image

import (
	"strings"
	"testing"
)

func TestBashReadsStdin(t *testing.T) {
	for args, want := range map[string]bool{
		"": true, "-": true, "-x": true, "-s a b": true, "-es -- a": true, "-eo pipefail": true, "-o": true,
		"+O extglob": true, "--norc": true, "--rcfile file": true,
		"script": false, "-x script -s": false, "-- -s": false, "-c true": false, "-sc true": false,
		"-o pipefail script": false, "--norc script": false, "--rcfile file script": false,
	} {
		if got := bashReadsStdin(strings.Fields(args)); got != want {
			t.Errorf("bash %s: %v, want %v", args, got, want)
		}
	}
}
