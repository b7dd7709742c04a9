package applet

import (
	"errors"
	"testing"
)

func TestMessageLines(t *testing.T) {
	err := errors.New("append:\n  a = 1\n")
	if got := message(err); got != "append:;   a = 1" {
		t.Errorf("an ordinary error: %q", got)
	}
	if got := message(&MultilineError{Err: err}); got != "append:\n  a = 1" {
		t.Errorf("a multiline error: %q", got)
	}
}
