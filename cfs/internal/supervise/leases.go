package supervise

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	// expelTimeout is how long a server must report a member as unresponsive before the member is expelled. Expulsion
	// ends its locks and remote commands, so the total delay must outlast the 30 s link outage of a spanning tree
	// change.
	expelTimeout = 20 * time.Second
	// troublePoll is the interval for polling cfsd.Poller.Troubles, and the timeout for methodMissed.
	troublePoll = time.Second
	// maxShownPIDs limits the status line about lost locks.
	maxShownPIDs = 8

	methodMissed = "cfs.Missed"
)

// Leases ties CFS to the membership. It passes the node's lease to the clients, expels nodes that cannot reach a
// server of this node, and keeps this node from coming UP while it cannot reach its own servers.
type Leases struct {
	cluster *cluster.Cluster
	daemon  *cfsd.Control
	log     *slog.Logger

	mu                sync.Mutex
	unreachable, lost api.PartInfo
}

// NewLeases returns the Leases of a node and registers their method with its transport.
func NewLeases(c *cluster.Cluster, daemon *cfsd.Control, log *slog.Logger) *Leases {
	l := &Leases{cluster: c, daemon: daemon, log: log}
	c.Transport().Handle(methodMissed, ics.JSON(l.missed))
	return l
}

// missed answers a server that is about to expel this node, and reports whether the node has a client of it.
func (l *Leases) missed(ctx context.Context, name string) (bool, error) {
	if m, ok := l.daemon.Plan().Mount(name); !ok || m.Draining {
		return false, nil
	}
	return true, l.cluster.Yield(ctx, 0) // a leader cannot be expelled
}

// Run passes on the lease and handles unresponsive sessions until ctx ends.
func (l *Leases) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { l.publish(ctx) })
	wg.Go(func() { l.cluster.Readmit(ctx, l.soleRootServer) })
	poller := l.daemon.NewPoller()
	defer poller.Close()
	var suspects map[suspect]time.Time
	for range retry.Until(ctx, troublePoll, troublePoll) {
		ask, cancel := context.WithTimeout(ctx, HangTimeout)
		troubles, _ := poller.Troubles(ask) // Supervisor.Run reports a daemon that does not answer
		cancel()
		l.reportLostLocks(troubles.LostLocks)
		suspects = l.resolve(ctx, troubles.Unresponsive, suspects)
	}
	return nil
}

// publish passes each lease renewal to the clients. The last lease stays valid while the node daemon restarts.
func (l *Leases) publish(ctx context.Context) {
	for ctx.Err() == nil {
		until, renewed := l.cluster.Lease().Get()
		if until > sys.Boottime() {
			lease := cfsd.Lease{Incarnation: l.cluster.Incarnation(), Until: until, Length: l.cluster.NodeLease()}
			if err := l.daemon.Renew(lease); err != nil {
				l.log.Warn("cannot pass the lease to CFS", "op", "cfs", "err", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-renewed:
		}
	}
}

// suspect is an unresponsive session of one incarnation of a node.
type suspect struct {
	cfsd.Session
	incarnation id.Incarnation
}

// resolve ends a session that has been unresponsive for too long, and returns the time at which each other session
// became unresponsive. Time counts only while both nodes are members that should be able to communicate.
func (l *Leases) resolve(ctx context.Context, all []cfsd.Session, before map[suspect]time.Time) map[suspect]time.Time {
	view, since := l.cluster.Members().Load(), map[suspect]time.Time{}
	if !l.cluster.Serving().Load().OK || view.Get(l.cluster.Self()).State == member.ComingUp {
		return nil
	}
	for _, session := range all {
		node, limit := view.Get(session.Node), expelTimeout
		if !node.State.Alive() {
			continue
		}
		itsRoot := func(m cfsd.Mount) bool { return m.Node == node.Node && m.Dir == "/" }
		if slices.ContainsFunc(l.daemon.Plan().Mounts, itsRoot) {
			limit *= 2 // if two servers cannot reach each other, the root's server survives
		}
		s := suspect{session, node.Incarnation}
		if since[s] = cmp.Or(before[s], time.Now()); time.Since(since[s]) < limit {
			continue
		}
		if err := l.end(ctx, session); err != nil && ctx.Err() == nil {
			l.log.Warn("cannot end the session of an unresponsive node", "op", "cfs", "peer", node.Node, "err", err)
		}
		delete(before, s)
		return before // the other reports are out of date by now
	}
	return since
}

// end expels the node of a session, unless the node confirms that it no longer uses the session.
func (l *Leases) end(ctx context.Context, s cfsd.Session) error {
	ctx, cancel := context.WithTimeout(ctx, 2*l.cluster.NodeLease()+HangTimeout)
	defer cancel()
	m, _ := l.daemon.Plan().Mount(s.Name)
	if s.Node == l.cluster.Self() && !m.Draining {
		return nil // Supervisor.Run reports why its client does not run
	}
	ask, stop := context.WithTimeout(ctx, troublePoll)
	defer stop()
	has, err := ics.CallJSON[bool](ask, l.cluster.Transport(), s.Node, methodMissed, s.Name)
	if err == nil && !has {
		return l.daemon.Dismiss(ctx, s)
	}
	cause := fmt.Sprintf("it cannot reach node %d, the server of %s", l.cluster.Self(), m.Dir)
	l.log.Warn("expelling a node", "op", "cfs", "peer", s.Node, "why", cause)
	_, err = l.cluster.SetState(ctx, s.Node, member.KCleanup, cause)
	return err
}

// Ready reports whether this node can reach all of its servers that are UP. A server that is not UP does not count,
// because this node may have to take over from it.
func (l *Leases) Ready(ctx context.Context) bool {
	var info api.PartInfo
	for _, m := range l.daemon.Plan().Mounts {
		if m.Node == l.cluster.Self() || !l.cluster.Members().Load().Get(m.Node).State.Running() {
			continue
		}
		if l.cluster.Ping(ctx, m.Node) != nil && !l.willExpel(ctx, m.Node) {
			info.Wrong = fmt.Sprintf("it cannot reach node %d, the server of %s, and stays COMINGUP", m.Node, m.Dir)
			info.Todo = "repair the network between the two nodes"
			break
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unreachable = info
	return info.Wrong == ""
}

func (l *Leases) reportLostLocks(pids []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lost = (api.PartInfo{}); len(pids) > 0 {
		l.lost.Wrong = fmt.Sprintf("the locks of PIDs %v are lost, and their holders cannot write to shared files",
			pids[:min(len(pids), maxShownPIDs)])
		l.lost.Todo = "restart these programs"
	}
}

// Status reports an unreachable server or lost locks.
func (l *Leases) Status() api.PartInfo {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unreachable.Wrong != "" && l.cluster.Status().Load().State == member.ComingUp {
		return l.unreachable
	}
	return l.lost
}
