package cfstest_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	. "ssi/cfs/cfstest"
)

// fault is something that no user may notice, with its repair. It may pick on the client node.
type fault struct {
	name  string
	steps func(node int) []Step
}

func faults() []fault {
	moment := Last(5 * time.Millisecond)
	return []fault{
		{"kill-server", func(int) []Step { return []Step{Kill(Server), Run(Server)} }},
		{"kill-client", func(n int) []Step { return []Step{Kill(n), Run(n)} }},
		{"kill-both", func(n int) []Step { return []Step{Kill(n), Kill(Server), Run(Server), Run(n)} }},
		{"cut", func(n int) []Step { return []Step{Cut(n), moment, Silence(n), moment, Cut(n), Mend(n)} }},
		{"power-cut", func(int) []Step { return []Step{PowerCut(Server), Run(Server)} }},
		{"end-server", func(int) []Step { return []Step{End(Server), Run(Server)} }},
		{"end-client", func(n int) []Step { return []Step{End(n), Run(n)} }},
		{"in-recovery", func(n int) []Step { // which waits for the silent client
			return []Step{Silence(n), PowerCut(Server), Run(Server), moment, Kill(Server), Kill(n), Run(n), Run(Server),
				Cut(n), Mend(n)}
		}},
	}
}

// disturbed runs a load, and beside it so many of the faults, one at a time, at even distances.
func disturbed(t *testing.T, l load, seed uint64, steps, times int, of ...fault) {
	t.Helper()
	if *localFlag {
		t.Skip("skipped: -local has no daemons")
	}
	c, r := startFor(t, seed, "ext4"), rand.New(rand.NewPCG(seed, 2))
	var running errgroup.Group
	var all []string
	t.Cleanup(func() {
		if err := running.Wait(); t.Failed() {
			t.Logf("the faults: %q, %v", all, err)
		}
	})
	every := max(1, steps/(times+1))
	l(t, c, seed, steps, func(step int) error {
		if step != steps && (step == 0 || step%every != 0) {
			return nil
		}
		if err := running.Wait(); err != nil || step == steps {
			return err
		}
		f, node := oneOf(r, of...), 1+r.IntN(c.Nodes())
		all = append(all, fmt.Sprintf("%s (%d) at round %d", f.name, node, step))
		plan := append([]Step{Last(time.Duration(r.IntN(2000)) * time.Microsecond)}, f.steps(node)...)
		running.Go(func() error { return c.Try(plan...) })
		return nil
	})
}

// No fault gives a user an error, or makes a difference.
func TestFaults(t *testing.T) {
	for i, f := range faults() {
		t.Run(f.name, func(t *testing.T) {
			seeded(t, func(t *testing.T, seed uint64) {
				steps := stepsOr(150)
				disturbed(t, differential, seed, steps, steps/50-1, f)
			}, uint64(10+i))
		})
	}
}
