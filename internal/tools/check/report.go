package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const slowest = 20 // tests that are named

// report is what the steps did.
type report struct {
	begun time.Time
	mu    sync.Mutex
	out   io.Writer
	tests map[test]*result // without a name: what the package itself said
	steps []step
	lines []string // the closing ones of go test

	allowedSkips                                  *regexp.Regexp // nil allows every skip
	retries, expectedFailures, causes, violations []string       // from test.label
}

type test struct{ pkg, name string }

// label returns one line of text, preceded by the test's name.
func (t test) label(text string) string {
	return fmt.Sprintf("%s %s: %.*s", t.pkg, t.name, maxColumns, strings.TrimSpace(text))
}

// result is that of a test in all steps that had it.
type result struct {
	said   strings.Builder
	took   time.Duration
	used   time.Duration // by the test's machines, of the processors
	action string        // the worst end of it; "run" if it has none
	passed bool          // in at least one step
}

type step struct {
	name            string
	took, processor time.Duration
	said            string
	err             error
}

func newReport(out io.Writer) *report {
	return &report{begun: time.Now(), out: out, tests: map[test]*result{}}
}

// event takes a line of `go test -json` (go doc test2json), and says whether it is one.
func (r *report) event(line string) bool {
	var e struct {
		Action, Package, Test, ImportPath, Output, Key, Value string
		Elapsed                                               float64 // seconds
	}
	if !strings.HasPrefix(line, "{") || json.Unmarshal([]byte(line), &e) != nil || e.Action == "" {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	of := test{cmp.Or(e.Package, e.ImportPath), e.Test}
	t := r.tests[of]
	if t == nil {
		t = &result{}
		r.tests[of] = t
	}
	switch e.Action {
	case "output", "build-output":
		t.said.WriteString(e.Output)
		if strings.HasPrefix(e.Output, causePrefix) && len(r.causes) < maxMessages {
			r.causes = append(r.causes, of.label(e.Output))
		}
		if strings.Contains(e.Output, violationMark) && len(r.violations) < maxMessages {
			r.violations = append(r.violations, of.label(e.Output))
			r.show(of.label(e.Output))
		}
		if f := strings.Fields(e.Output); e.Test == "" && len(f) > 1 && f[1] == e.Package &&
			(f[0] == "ok" || f[0] == "FAIL") {
			r.lines = append(r.lines, e.Output)
			r.show(e.Output)
		}
	case "attr":
		switch e.Key {
		case "processor":
			if d, err := time.ParseDuration(e.Value); err == nil {
				t.used += d
			}
		case "retry":
			r.retries = append(r.retries, of.label(e.Value))
			r.show("RETRY\t" + of.label(e.Value))
		case "expected-failure":
			r.expectedFailures = append(r.expectedFailures, of.label(e.Value))
		}
	case "run", "pass", "fail", "skip", "build-fail":
		if e.Action == "fail" && e.Test != "" {
			r.show("FAIL	" + e.Package + " " + e.Test)
			fmt.Fprint(r.out, summarize(t.said.String()))
		}
		t.passed = t.passed || e.Action == "pass"
		t.took = max(t.took, time.Duration(e.Elapsed*float64(time.Second)))
		if rank := []string{"", "skip", "pass", "run", "build-fail", "fail"}; t.action == "run" ||
			slices.Index(rank, e.Action) > slices.Index(rank, t.action) {
			t.action = e.Action
		}
	}
	return true
}

// show writes a line with the time since the beginning.
func (r *report) show(line string) {
	fmt.Fprintf(r.out, "%4.0fs  %s\n", time.Since(r.begun).Seconds(), strings.TrimSpace(line))
}

func (r *report) step(s step) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.steps = append(r.steps, s)
	end := "done"
	if s.err != nil {
		end = s.err.Error()
	}
	r.show(s.name + ": " + end)
}

// end writes what there is to say when all steps ended, the most important last, and
// reports whether all is well.
func (r *report) end() bool {
	var all []test
	for of := range r.tests {
		all = append(all, of)
	}
	slices.SortFunc(all, func(a, b test) int {
		return cmp.Or(cmp.Compare(a.pkg, b.pkg), cmp.Compare(a.name, b.name))
	})
	forbidden := r.skipped(all)
	r.slow(all)
	fmt.Fprintln(r.out, "\nSteps: time, processor time")
	well := len(forbidden) == 0
	for _, s := range r.steps {
		fmt.Fprintf(r.out, "%6.0fs %6.0fs  %s\n", s.took.Seconds(), s.processor.Seconds(), s.name)
		well = well && s.err == nil
	}
	fmt.Fprintf(r.out, "%6.0fs          all\n\n", time.Since(r.begun).Seconds())
	for _, of := range all {
		// A test without an end was running when its program ended.
		if t := r.tests[of]; t.action == "run" || strings.HasSuffix(t.action, "fail") {
			fmt.Fprintf(r.out, "=== %s %s\n%s\n", of.pkg, of.name, t.said.String())
		}
	}
	for _, s := range r.steps {
		if s.err != nil {
			fmt.Fprintf(r.out, "=== %s: %v\n%s\n", s.name, s.err, s.said)
		}
	}
	slices.SortStableFunc(r.lines, func(a, b string) int { return cmp.Compare(b[:1], a[:1]) }) // FAIL after ok
	fmt.Fprint(r.out, strings.Join(r.lines, ""))
	r.section("Expected failures", r.expectedFailures)
	r.section("Retries", r.retries)
	if !well {
		r.section("Skipped for a missing prerequisite", forbidden)
		r.errors(all)
		r.section("Violations", r.violations)
		r.section("Aborted CFS clusters", r.causes)
		fmt.Fprintln(r.out, "FAIL")
	}
	return well
}

// errors tells what failed once more, in short: all that a test said may be long.
func (r *report) errors(all []test) {
	for _, of := range all {
		t := r.tests[of]
		if t.action != "fail" || of.name == "" {
			continue
		}
		fmt.Fprintf(r.out, "\n%s %s\n", of.pkg, of.name)
		fmt.Fprint(r.out, summarize(t.said.String()))
	}
}

// section prints a list with a title, unless the list is empty.
func (r *report) section(title string, lines []string) {
	if len(lines) > 0 {
		fmt.Fprintf(r.out, "\n%s:\n  %s\n", title, strings.Join(lines, "\n  "))
	}
}

// skipped names the tests that no step ran, with their reasons. It returns the skips that are not allowed.
func (r *report) skipped(all []test) (forbidden []string) {
	fmt.Fprintln(r.out, "\nLeft out:")
	for _, of := range all {
		if t := r.tests[of]; t.action == "skip" && !t.passed && of.name != "" {
			said := strings.Split(strings.TrimSpace(t.said.String()), "\n")
			why := ""
			for _, line := range said {
				if line = strings.TrimSpace(line); !strings.HasPrefix(line, "===") && !strings.HasPrefix(line, "---") {
					why = line
				}
			}
			fmt.Fprintf(r.out, "  %s\n", of.label(why))
			if r.allowedSkips != nil && !r.allowedSkips.MatchString(of.label(why)) {
				forbidden = append(forbidden, of.label(why))
			}
		}
	}
	return forbidden
}

// slow names the tests that took longest.
func (r *report) slow(all []test) {
	fmt.Fprintln(r.out, "\nSlowest tests: time, processor time of their machines")
	all = slices.DeleteFunc(slices.Clone(all),
		func(of test) bool { return of.name == "" || strings.Contains(of.name, "/") })
	slices.SortStableFunc(all, func(a, b test) int { return cmp.Compare(r.tests[b].took, r.tests[a].took) })
	for _, of := range all[:min(slowest, len(all))] {
		fmt.Fprintf(r.out, "%6.1fs %6.1fs  %s %s\n", r.tests[of].took.Seconds(), r.tests[of].used.Seconds(),
			of.pkg, of.name)
	}
}
