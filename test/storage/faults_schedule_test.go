package storage_test

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// A faultKind is a way to disturb node n, or its link to peer. faultRun.repair ends all of them.
type faultKind struct {
	name   string
	inject func(n, peer id.Node) error
}

const faultDaemons = "node|cfs|iod|rexecd|spawn|mount"

// faultKinds returns the kinds whose names match a pattern, in an order in which any two can be injected.
func (c *faultRun) faultKinds(pattern *regexp.Regexp) []faultKind {
	kinds := []faultKind{{"full-disk", func(n, _ id.Node) error { return c.fillDisk(n) }}}
	for _, signal := range []string{"STOP", "KILL"} {
		for daemon := range strings.SplitSeq(faultDaemons, "|") {
			kinds = append(kinds, faultKind{strings.ToLower(signal) + "-" + daemon, func(n, _ id.Node) error {
				testkit.Eventually(c.T, "a daemon to signal", func() bool { return c.signalDaemons(n, daemon, unix.SignalNum("SIG"+signal)) })
				return nil
			}})
		}
	}
	isolate := func(n, _ id.Node) error { return c.Loss(c.Context(), n, 0, 1) }
	crash := func(n, _ id.Node) error {
		if port := c.ports[n]; port != nil {
			port.Cut()
		}
		if c.machine(n).State == lab.Off {
			return nil
		}
		return c.Crash(c.Context(), n)
	}
	everywhere := func(inject func(n, peer id.Node) error) func(n, peer id.Node) error {
		return func(n, peer id.Node) error {
			for i := range id.Node(faultNodes) {
				if err := inject((n+i-1)%faultNodes+1, peer); err != nil {
					return err
				}
			}
			return nil
		}
	}
	kinds = append(kinds, []faultKind{
		{"loss", func(n, _ id.Node) error { return c.Loss(c.Context(), n, 0, 0.2) }},
		{"cut-one-way", func(n, peer id.Node) error { return c.Cut(c.Context(), n, peer, true) }},
		{"cut-link", func(n, peer id.Node) error { return c.Cut(c.Context(), n, peer, false) }},
		{"cut-node", isolate},
		{"cut-all", everywhere(isolate)},
		{"pause", func(n, _ id.Node) error { return c.Pause(c.Context(), n) }},
		{"crash", crash},
		{"blackout", everywhere(crash)},
	}...)
	return slices.DeleteFunc(kinds, func(k faultKind) bool { return !pattern.MatchString(k.name) })
}

// fillDisk allocates all free blocks of the shared disk from node n.
func (c *faultRun) fillDisk(n id.Node) error {
	c.diskFull = true
	out, _, err := c.Exec(c.Context(), n, "sh", "-c", `cd /srv/d; : >filler
		for size in 64M 4M 256K 16K 4K; do while fallocate -o $(stat -c %s filler) -l $size filler; do :; done; done`)
	if err == nil && !strings.Contains(string(out), "No space left") {
		return fmt.Errorf("the disk did not fill up: %s", out)
	}
	return err
}

// A faultSchedule deals faults from a shuffled deck, so that each kind occurs once before any is repeated. The seed
// determines all faults, targets and durations, but not the timing of the nodes.
type faultSchedule struct {
	random *rand.Rand
	kinds  []faultKind
	deck   []int
}

// injectNext injects one or two faults, and returns their names when it is time to end them.
func (s *faultSchedule) injectNext(c *faultRun) (names []string) {
	if len(s.deck) == 0 {
		s.deck = s.random.Perm(len(s.kinds))
	}
	hand := s.deck[:min(1+s.random.IntN(4), 2, len(s.deck))]
	s.deck = s.deck[len(hand):]
	slices.Sort(hand)
	var victims []id.Node
	for _, i := range hand {
		<-time.After(s.between(0, 2*time.Second))
		nodes := s.random.Perm(faultNodes)
		n, peer := id.Node(nodes[0]+1), id.Node(nodes[1]+1)
		c.logf("%s: node %d, peer %d", s.kinds[i].name, n, peer)
		testkit.Must(c.T, s.kinds[i].inject(n, peer))
		names, victims = append(names, s.kinds[i].name), append(victims, n)
	}
	// Most faults end shortly before or after a node's lease of 3 s. Some outlast the 45 s until an expulsion.
	duration := s.between(time.Second, 9*time.Second)
	if s.random.IntN(10) == 0 {
		duration += 44 * time.Second
	}
	<-time.After(duration)
	c.checkFailover(victims, names)
	return names
}

func (s *faultSchedule) between(low, high time.Duration) time.Duration {
	return low + time.Duration(s.random.Int64N(int64(high-low)))
}
