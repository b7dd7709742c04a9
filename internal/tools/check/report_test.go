package main

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// What failed is told by name with all it said, and after it the closing lines; what
// was left out in one step and ran in another was not left out.
func TestReport(t *testing.T) {
	var out strings.Builder
	r := newReport(&out)
	for _, line := range []string{
		`{"Action":"run","Package":"ssi/a","Test":"TestGood"}`,
		`{"Action":"skip","Package":"ssi/a","Test":"TestGood"}`,
		`{"Action":"pass","Package":"ssi/a","Test":"TestGood","Elapsed":2}`,
		`{"Action":"output","Package":"ssi/a","Test":"TestRoot","Output":"    a_test.go:1: skipped: needs root\n"}`,
		`{"Action":"output","Package":"ssi/a","Test":"TestRoot","Output":"--- SKIP: TestRoot (0.00s)\n"}`,
		`{"Action":"skip","Package":"ssi/a","Test":"TestRoot"}`,
		`{"Action":"output","Package":"ssi/a","Output":"ok  \tssi/a\t2.1s\n"}`,
		`{"Action":"run","Package":"ssi/b","Test":"TestBad"}`,
		`{"Action":"attr","Package":"ssi/b","Test":"TestBad","Key":"processor","Value":"1m3s"}`,
		`{"Action":"output","Package":"ssi/b","Test":"TestBad","Output":"    b_test.go:7: it is wrong\n"}`,
		`{"Action":"output","Package":"ssi/b","Test":"TestBad","Output":"a long story\n"}`,
		`{"Action":"fail","Package":"ssi/b","Test":"TestBad","Elapsed":1}`,
		`{"Action":"run","Package":"ssi/b","Test":"TestHangs"}`,
		`{"Action":"output","Package":"ssi/b","Output":"FAIL\tssi/b\t1.1s\n"}`,
		`{"Action":"fail","Package":"ssi/b","Elapsed":1.1}`,
		`{"Action":"build-output","ImportPath":"ssi/c","Output":"c.go:1: no such thing\n"}`,
		`{"Action":"build-fail","ImportPath":"ssi/c"}`,
	} {
		if !r.event(line + "\n") {
			t.Errorf("no event: %s", line)
		}
	}
	if r.event("a line of a compiler\n") || r.event("{}\n") {
		t.Error("an event that is none")
	}
	r.step(step{name: "lint", took: time.Minute, processor: time.Second})
	r.step(step{name: "race", said: "a line of a compiler\n", err: errors.New("exit status 1")})
	out.Reset()
	if r.end() {
		t.Error("all is well")
	}
	at := 0
	for _, want := range []string{
		"Left out:\n  ssi/a TestRoot: a_test.go:1: skipped: needs root\n",
		"processor time of their machines\n   2.0s    0.0s  ssi/a TestGood\n   1.0s   63.0s  ssi/b TestBad\n",
		"    60s      1s  lint\n",
		"=== ssi/b TestBad\n    b_test.go:7: it is wrong\na long story\n", "=== ssi/b TestHangs\n", "=== ssi/c \nc.go:1: no such thing\n",
		"=== race: exit status 1\na line of a compiler\n", "\nok  \tssi/a\t2.1s\nFAIL\tssi/b\t1.1s\n\nssi/b TestBad\n  b_test.go:7: it is wrong\nFAIL\n",
	} {
		i := strings.Index(out.String()[at:], want)
		if i < 0 {
			t.Fatalf("%q is missing or too early in\n%s", want, out.String())
		}
		at += i
	}
}

// feed sends a report the events of one run of a test in package ssi/a.
func feed(r *report, name, output, action string) {
	for _, e := range [][2]string{{"run", ""}, {"output", output}, {action, ""}} {
		r.event(fmt.Sprintf(`{"Action":%q,"Package":"ssi/a","Test":%q,"Output":%q}`, e[0], name, e[1]))
	}
}

func TestFailureSummary(t *testing.T) {
	var out strings.Builder
	r := newReport(&out)
	feed(r, "TestOther", "cfstest: client 2 has died\n", "pass")
	feed(r, "TestBad", "    cluster.go:7: status 1\n"+strings.Repeat("        detail\n", 50)+"log\n        stack\n", "fail")
	r.step(step{err: errors.New("exit status 1")})
	r.end()
	want := "\nssi/a TestBad\n  cluster.go:7: status 1\n" + strings.Repeat("      detail\n", maxContinuation) +
		"      ...\n\nAborted CFS clusters:\n  ssi/a TestOther: cfstest: client 2 has died\nFAIL\n"
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("got\n%s\nwant the suffix\n%s", &out, want)
	}
	got := summarize(strings.Repeat("    a_test.go:1: progress\n", 100) + "    a_test.go:2: fatal\n")
	if strings.Count(got, "\n") != maxMessages+1 || !strings.HasSuffix(got, "fatal\n") {
		t.Errorf("summary of 101 messages:\n%s", got)
	}
}

func TestRetriesAndExpectedFailures(t *testing.T) {
	var out strings.Builder
	r := newReport(&out)
	r.event(`{"Action":"attr","Package":"ssi/a","Test":"TestA","Key":"retry","Value":"kill.1-1"}`)
	r.event(`{"Action":"attr","Package":"ssi/a","Test":"TestA","Key":"expected-failure","Value":"flock"}`)
	const want = "Expected failures:\n  ssi/a TestA: flock\n\nRetries:\n  ssi/a TestA: kill.1-1\n"
	if !r.end() || !strings.Contains(out.String(), want) {
		t.Errorf("got\n%s\nwant success and\n%s", &out, want)
	}
}

func TestMissingPrerequisite(t *testing.T) {
	allowed, err := readSkips("../../../.ci/skips")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		reason           string
		passedBefore, ok bool
	}{
		{"skipped: -short is set: it boots machines", false, true},
		{"skipped: gcc is not installed", false, false},
		{"skipped: needs root: it mounts", false, false},
		{"skipped: needs root: it mounts", true, true},
	} {
		r := newReport(new(strings.Builder))
		r.allowedSkips = allowed
		if c.passedBefore {
			feed(r, "TestA", "", "pass")
		}
		feed(r, "TestA", "    a_test.go:1: "+c.reason+"\n", "skip")
		if ok := r.end(); ok != c.ok {
			t.Errorf("%+v: success is %v", c, ok)
		}
	}
}

func TestViolationIsShownAtOnce(t *testing.T) {
	var out strings.Builder
	r := newReport(&out)
	const line = "a_test.go:1: 12:00 VIOLATION: stale read"
	feed(r, "TestFaults", line+"\n", "run")
	if !strings.Contains(out.String(), line) {
		t.Errorf("while the test runs: %q", out.String())
	}
	r.step(step{name: "faults", err: errors.New("exit status 1")})
	if r.end(); !strings.Contains(out.String(), "Violations:\n  ssi/a TestFaults: "+line) {
		t.Errorf("at the end: %q", out.String())
	}
}

func TestSummaryOmitsConsoles(t *testing.T) {
	got := summarize("    a_test.go:1: wrong\n        detail\n    cluster.go:2: console of node 1:\n        log\n")
	if want := "  a_test.go:1: wrong\n      detail\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
