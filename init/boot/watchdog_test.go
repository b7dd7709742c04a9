package boot

import (
	"testing"
	"testing/fstest"
)

func TestFindWatchdog(t *testing.T) {
	root := fstest.MapFS{}
	for _, step := range []struct{ file, text, want string }{
		{"dev/null", "", ""},
		{"dev/watchdog", "", "/dev/watchdog"},
		{"dev/watchdog0", "", "/dev/watchdog0"},
		{"sys/class/watchdog/watchdog0/options", "0x8480\n", ""}, // mei_wdt
		{"dev/watchdog1", "", "/dev/watchdog1"},
		{"sys/class/watchdog/watchdog1/options", "0x8180\n", "/dev/watchdog1"},
	} {
		root[step.file] = &fstest.MapFile{Data: []byte(step.text)}
		if got := findWatchdog(root); got != step.want {
			t.Errorf("with %s: %q, want %q", step.file, got, step.want)
		}
	}
}
