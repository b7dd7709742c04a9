package testkit

import (
	"fmt"
	"strings"
	"testing"
)

// Retry records that the test repeats a step that did not have the intended result. The report of `make test` lists
// every retry, even if the test passes.
func Retry(t testing.TB, format string, args ...any) {
	t.Attr("retry", oneLine(fmt.Sprintf(format, args...)))
}

// ExpectFailure records the result of a check that is known to fail because of fault. If the check failed, the report
// of `make test` lists the fault. If it passed, the test fails, so that the expectation is removed with the fault.
func ExpectFailure(t testing.TB, fault string, failed bool) {
	t.Helper()
	if !failed {
		t.Errorf("an expected failure passed: %s; make it a normal check and update the manual", fault)
		return
	}
	t.Attr("expected-failure", oneLine(fault))
}

// oneLine removes line breaks, which the value of a test attribute must not contain.
func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }
