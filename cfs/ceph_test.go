package cfs

import (
	"strings"
	"testing"
)

func TestParseKeyring(t *testing.T) {
	const key = "AQBqyuhn2H0uJBAAq2wXKvZ5Q0QmZ0m1cWqk2w=="
	for text, want := range map[string]string{
		"[client.ssi]\n\tkey = " + key + "\n\tcaps mds = \"allow rw\"\n":                                                                           key,
		"\ufeff# of the root\r\n[client.admin]\r\nkey = AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n[ client.ssi ]\r\nkey=\"" + key + "\"\r\n": key,
		"": "no section [client.ssi]",
		"[client.ssi]\n[client.admin]\nkey = " + key: "no key in its section",
		"[client.ssi]\nkey = secret,noauth\n":        "no key in its section",
	} {
		got, err := parseKeyring(text)
		if got != want && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}
