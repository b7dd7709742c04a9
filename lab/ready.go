package lab

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"ssi/cluster/core"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

const (
	readyPoll = 10 * time.Millisecond // a question costs about 0.2 ms,
	nodePoll  = time.Millisecond      // and so much more for each node
	readyCall = 2 * time.Second       // for one answer

	// startsPerCPU is how many nodes start at the same time for each processor. Real
	// machines have their own: with more, the nodes would hold each other up until they
	// count as dead.
	startsPerCPU = 2
	startPoll    = 50 * time.Millisecond
	startTime    = 10 * time.Second // after which a node makes room for the next in any case

	votingDisk = 128 << 20 // a node with a smaller disk may lack the space to become a voter
)

// awaitStart waits until a node that was started can make room for the next, for startTime at most.
func (m *machine) awaitStart() {
	ctx, cancel := context.WithTimeout(m.s.ctx, startTime)
	defer cancel()
	if m.awaitDaemon(ctx); m.n > maxFast {
		awaitSpareCPU(ctx, runtime.NumCPU(), func() (time.Duration, error) { return m.s.cg.usage(m.s.cgroup()) })
	}
}

// awaitSpareCPU waits until a lab leaves a quarter of the CPUs unused. After a node has joined, its daemons connect to
// those of all others. In a large lab that costs more than the start, and must not pile up.
func awaitSpareCPU(ctx context.Context, cpus int, usage func() (time.Duration, error)) {
	for before, err := usage(); err == nil; {
		began := time.Now()
		if retry.Pause(ctx, 2*startPoll) != nil {
			return
		}
		var after time.Duration
		if after, err = usage(); after-before < time.Since(began)*time.Duration(cpus)*3/4 {
			return
		}
		before = after
	}
}

// awaitDaemon waits until the daemon of a node takes part in the cluster, or ctx ends.
func (m *machine) awaitDaemon(ctx context.Context) {
	tick := time.NewTicker(startPoll)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		c, err := m.dial(ctx)
		if err != nil {
			continue
		}
		// the cheapest question that needs a cluster
		err = c.Call(ctx, api.MethodClusterHistory, api.HistoryParams{Limit: 1}, nil)
		_ = c.Close()
		if err == nil {
			return
		}
	}
}

// cluster asks a node for the cluster.
func (m *machine) cluster(ctx context.Context) (status api.ClusterStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, readyCall)
	defer cancel()
	c, err := m.dial(ctx)
	if err != nil {
		return status, errno.New(errno.Unavailable, "", m.n, "does not answer")
	}
	defer c.Close()
	return status, c.Call(ctx, api.MethodClusterStatus, api.StatusParams{}, &status)
}

// shares reports whether a node has what it shares with the others of IPC and devices, if it has a role for that.
func (m *machine) shares(ctx context.Context) bool {
	l, err := m.alive()
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, readyCall)
	defer cancel()
	c, err := api.DialPath(ctx, fmt.Sprintf("/proc/%d/root%s", l.pid, keeper.IODSocket))
	if err != nil {
		return true
	}
	defer c.Close()
	return c.Call(ctx, "org.varlink.service.GetInfo", struct{}{}, nil) == nil
}

// awaitBooted returns when the first start of all nodes is over; then bootErr says how.
func (s *supervisor) awaitBooted(ctx context.Context) error {
	select {
	case <-s.booted:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// waitUp returns when the first start is over and the lowest node that is on sees
// every node that is on as UP.
func (s *supervisor) waitUp(ctx context.Context, all nodes) error {
	if s.awaitBooted(ctx) != nil {
		return notUp("they are still starting")
	}
	if s.bootErr != nil {
		return s.bootErr
	}
	poll, missing := all.upCheck()
	err := awaitUp(ctx, poll, missing)
	if err != nil && s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	return err
}

func notUp(why string) error {
	return errno.New(errno.Timeout, "lab", 0, "not all nodes came UP: %s; see `ssi lab logs`", why)
}

// awaitUp asks which nodes are missing until none is. At the end of ctx it tells what was known
// last: the question that ctx cut off says why it had no answer, if none had one before.
func awaitUp(ctx context.Context, poll time.Duration, missing func(context.Context) (why string, err error)) error {
	last := ""
	for {
		why, err := missing(ctx)
		if err != nil && why == "" {
			why = err.Error()
		}
		switch {
		case why == "":
			return nil
		case err != nil && ctx.Err() == nil:
			return err
		case err == nil || last == "":
			last = why
		}
		if retry.Pause(ctx, poll) != nil {
			return notUp(last)
		}
	}
}

// upCheck is that of nodes. It is an error when a node that was on went off.
func (s *supervisor) upCheck() (time.Duration, func(context.Context) (string, error)) {
	on := slices.DeleteFunc(s.all(), func(m *machine) bool { return m.get().State != On })
	return max(readyPoll, time.Duration(len(on))*nodePoll), func(ctx context.Context) (string, error) {
		for _, m := range on {
			if now := m.get(); now.State == Off && s.ctx.Err() == nil {
				return "", errno.New(errno.Unavailable, "lab", m.n, "it went off: %s; last console output: %s",
					now.Cause, lastWords(m.console))
			}
		}
		if len(on) == 0 {
			return "", errno.New(errno.Unavailable, "lab", 0, "no node is on")
		}
		status, err := on[0].cluster(ctx)
		if err != nil {
			return err.Error(), nil //nolint:nilerr // it is asked again
		}
		var missing []string
		for _, m := range on {
			info, _ := status.Find(m.n)
			if info.State != api.Up {
				missing = append(missing, fmt.Sprintf("node %d is %s", m.n, cmp.Or(info.State, api.NeverUp)))
			} else if s.opts.CFS && !m.rooted() {
				missing = append(missing, fmt.Sprintf("node %d does not have the root yet", m.n))
			} else if !m.shares(ctx) {
				missing = append(missing, fmt.Sprintf("iod on node %d does not answer yet", m.n))
			}
		}
		if len(missing) == 0 {
			return s.missingVoters(ctx, on, &status), nil
		}
		return strings.Join(missing, ", "), nil
	}
}

// missingVoters returns "" once a new cluster has all its voters, and each of them knows it. Until then the cluster
// survives fewer failures than its size suggests.
func (s *supervisor) missingVoters(ctx context.Context, on []*machine, status *api.ClusterStatus) string {
	want := core.VoterCount(min(len(on), max(s.opts.Nodes, 3))) // max_voters may have changed since the start
	if s.opts.Disk < votingDisk || want <= int(s.hadVoters.Load()) {
		return ""
	}
	if have := countVoters(status); have < want {
		return fmt.Sprintf("the cluster has %d of %d voters", have, want)
	}
	for _, m := range on[1:] {
		if info, _ := status.Find(m.n); info.Role != api.RoleVoter {
			continue
		}
		if own, err := m.cluster(ctx); err != nil || countVoters(&own) < want {
			return fmt.Sprintf("node %d does not know all %d voters yet", m.n, want)
		}
	}
	s.hadVoters.Store(int32(want))
	return ""
}

func countVoters(status *api.ClusterStatus) (n int) {
	for _, node := range status.Nodes {
		if node.Votes() {
			n++
		}
	}
	return n
}

// lastWords is the end of a console, on one line.
func lastWords(c *console) string {
	lines := strings.Split(strings.TrimSpace(c.tail(2000)), "\n")
	return strings.Join(lines[max(0, len(lines)-3):], " | ")
}
