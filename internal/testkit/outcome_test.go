package testkit_test

import (
	"testing"

	"ssi/internal/testkit"
)

// outcome records what a helper reports to its test.
type outcome struct {
	testing.TB
	attr   string
	failed bool
}

func (o *outcome) Attr(key, value string) { o.attr = key + "=" + value }
func (o *outcome) Errorf(string, ...any)  { o.failed = true }

func TestExpectFailure(t *testing.T) {
	for failed, want := range map[bool]outcome{true: {t, "expected-failure=lost write", false}, false: {t, "", true}} {
		got := outcome{TB: t}
		if testkit.ExpectFailure(&got, "lost\nwrite", failed); got != want {
			t.Errorf("check failed: %v: got %+v, want %+v", failed, got, want)
		}
	}
}
