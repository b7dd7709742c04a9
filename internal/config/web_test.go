package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestWebAndLogSettings(t *testing.T) {
	for text, want := range map[string]string{
		"log_format = 'json'\nrack = 'R12.b'\n[web]\nlisten = '[::1]:443'\nnames = ['a.example', 'fd00::1']": "<nil>",

		"log_format = 'xml'":            `f:1:1: log_format: "xml" is not a valid format`,
		"rack = 'a b'":                  "f:1:1: rack: ",
		"[web]\nnames = ['https://a']":  `f:2:1: web.names: "https://a" is not a host name`,
		"[web]\ncert = '/a'":            "f:2:1: web.cert: requires `key`",
		"[web]\ncert = '/a'\nkey = 'b'": `f:3:1: web.key: "b": an absolute path`,
	} {
		if _, err := Parse("f", text); !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}
