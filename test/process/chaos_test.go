package process_test

import (
	"flag"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

var (
	chaosSeed   = flag.Uint64("chaos.seed", 0, "seed of the faults of TestChaos (0: another one each time)")
	chaosFaults = flag.Int("chaos.faults", 10, "how many faults TestChaos makes at most")
)

// chaos injects faults into nodes 1 to 3. Node 1 is never off or paused, and node 2 is never off. Each fault is
// shorter than a lease.
type chaos struct {
	*harness.Cluster
	rng  *rand.Rand
	made map[string]int
}

// last runs a few commands on node 1, which sets the duration of a fault.
func (x *chaos) last() {
	for range 1 + x.rng.IntN(8) {
		x.Must(1, "true")
	}
}

// fault injects one fault and ends it.
func (x *chaos) fault() {
	x.T.Helper()
	a, b := id.Node(1+x.rng.IntN(3)), id.Node(1+x.rng.IntN(2))
	if b >= a {
		b++
	}
	switch kind := x.rng.IntN(8); {
	case kind < 3:
		x.made["killed daemons"]++
		x.KillNodeDaemon(a)
	case kind < 5:
		x.made["pauses"]++
		n := id.Node(2 + x.rng.IntN(2))
		testkit.Must(x.T, x.Pause(x.Context(), n))
		x.last()
		testkit.Must(x.T, x.Resume(x.Context(), n))
	default:
		x.made["cuts"]++
		testkit.Must(x.T, x.Cut(x.Context(), a, b, kind == 5))
		x.last()
		testkit.Must(x.T, x.Heal(x.Context(), a, b))
	}
}

// crash cuts the power of node 3, calls whileOff, and turns the node on again.
func (x *chaos) crash(whileOff func()) {
	x.T.Helper()
	x.made["crashes"]++
	testkit.Must(x.T, x.Crash(x.Context(), 3))
	whileOff()
	x.last()
	testkit.Must(x.T, x.StartNode(x.Context(), 3))
	x.WaitState(1, 3, api.Up)
	x.WaitStatus(3, "serving", func(s *api.ClusterStatus) bool { return s.Serving })
}

// TestChaos: 10,000 signals go to processes of two nodes while daemons are killed, nodes pause, links are cut and one
// of the nodes loses power, at random. Each signal is delivered once, or its sender got an error, or its receiver died
// with its node.
func TestChaos(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	seed := *chaosSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("replay: -run TestChaos -chaos.seed %d", seed)
	dir := buildStorm(t)
	c := harness.Start(t, 3, harness.WithProfile("lan"), func(o *lab.Options) { o.Share, o.Seed = append(o.Share, dir), seed })
	epoch := len(c.History(1))
	x := &chaos{c, rand.New(rand.NewPCG(seed, 0)), map[string]int{}}
	release := sync.OnceFunc(holdStorm(c, 3)) // so that some signals follow the crash
	// Pause after each signal, so that the storm lasts until the faults occur.
	safe, doomed := startStorm(c, dir, 2, 2, 1000), startStorm(c, dir, 3, 2, 1000)
	crash := x.rng.IntN(*chaosFaults)
	for i := 0; i < *chaosFaults && (safe.sending() || i > crash && doomed.sending()); i++ {
		if i == crash {
			x.crash(release)
		} else {
			x.fault()
		}
	}
	release()
	testkit.Eventually(c.T, "the senders end", func() bool { return !safe.sending() && !doomed.sending() })
	t.Logf("faults: %v", x.made)

	// A node may have gone down because the machine was too busy; then its receiver died with it.
	down := func(n id.Node) bool {
		return slices.ContainsFunc(c.History(1)[epoch:], func(tr api.Transition) bool { return tr.Node == n && tr.To == api.Down })
	}
	for _, s := range []*storm{safe, doomed} {
		switch {
		case !down(s.at):
			s.account()
		case s.at == safe.at && x.made["crashes"] == 0:
			t.Errorf("node %d went down without a fault that lasts", s.at)
		default:
			s.accountDead()
		}
	}
}

// accountDead checks the senders' results for a receiver that died with its node. Once the node is back, the PID may
// be reused.
func (s *storm) accountDead() {
	s.T.Helper()
	errors := map[syscall.Errno]int{}
	for v, e := range s.results() {
		if e != 0 && e != syscall.ESRCH && e != syscall.EIO {
			s.T.Errorf("node %d, value %d: %v", s.at, v, e)
		}
		errors[e]++
	}
	if errors[syscall.ESRCH] == 0 {
		s.T.Errorf("node %d: nobody was told that the receiver is gone", s.at)
	}
	s.T.Logf("node %d, which died: %v", s.at, errors)
}
