package supervise

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"text/tabwriter"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

const (
	// HangTimeout is how long the cfs daemon or a server may take to answer before it counts as hung.
	HangTimeout = 5 * time.Second
	// quickTimeout limits requests to the cfs daemon from callers that must not block.
	quickTimeout = time.Second / 2
	// setupTimeout limits the start of a client or server.
	setupTimeout = 30 * time.Second
	// pollInterval is how often the status of the cfs daemon is polled.
	pollInterval = 2 * time.Second
)

// Config holds the dependencies of a Supervisor.
type Config struct {
	Cluster  *cluster.Cluster
	Daemon   *cfsd.Control
	Warnings *Warnings
	Log      *slog.Logger

	Load func(module string) error // loads a kernel module from the machine's own root
}

// Supervisor keeps the plan of the cfs daemon current and monitors that daemon.
type Supervisor struct {
	Config
	wake chan struct{} // capacity 1; see Wake

	mu     sync.Mutex
	status api.PartInfo
}

// New returns a Supervisor. Call AwaitUse and then Run.
func New(c Config) *Supervisor { return &Supervisor{Config: c, wake: make(chan struct{}, 1)} }

// Start makes the cfs daemon run a file system. The caller must be in that daemon's mount namespace.
func (sv *Supervisor) Start(ctx context.Context, m cfsd.Mount) error {
	if err := CheckKernel(KernelRelease()); err != nil {
		return err
	}
	if m.Dir == "/" && keeper.OnMachine() && !olderThan(KernelRelease(), 6, 18) {
		_ = sv.Load("loop") // for the sync listener, which reports a missing driver
	}
	if _, err := sv.Daemon.Change(sv.updateNodes); err != nil {
		return err
	}
	sv.Wake()
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	return sv.Daemon.Want(ctx, m)
}

// updateNodes copies the membership into the plan and confirms its disks, unless this node's view may be out of date.
func (sv *Supervisor) updateNodes(p *cfsd.Plan) {
	if !sv.Cluster.Serving().Load().OK {
		return
	}
	members := sv.Cluster.Members().Load()
	// The registry is read after the membership, so it has every takeover that preceded this incarnation.
	if all, _, err := catalog.ReadMounts(sv.Cluster.Registry().Stale()); err == nil && !servesLostDisk(*p, all) {
		p.Confirmed = members.Get(p.Self).Incarnation
	}
	p.Nodes, p.Marks = nil, true
	for _, n := range members.Nodes {
		p.Nodes = append(p.Nodes, cfsd.Node{Node: n.Node, Alive: n.State.Alive() && !n.Info.Witness,
			Addrs: append([]string{n.Info.Addr}, n.Info.Others...), Revoked: sv.Cluster.Revoked(n.Node)})
	}
}

// servesLostDisk reports whether a plan has a server for a disk that another node has taken over, even if briefly.
func servesLostDisk(p cfsd.Plan, registered []api.MountInfo) bool {
	return slices.ContainsFunc(registered, func(info api.MountInfo) bool {
		m, _ := p.Mount(info.Source)
		return m.Node == p.Self && m.Disk != "" && m.Shared.Reserved() &&
			(info.Node != p.Self || info.Shared.Since != info.Shared.Tenure)
	})
}

// Wake tells AwaitUse or Run that the plan has changed.
func (sv *Supervisor) Wake() {
	select {
	case sv.wake <- struct{}{}:
	default:
	}
}

// Fence makes the CFS clients distrust their caches until Unfence is called.
func (sv *Supervisor) Fence() {
	ctx, cancel := context.WithTimeout(context.Background(), quickTimeout)
	defer cancel()
	_, err := sv.Daemon.Change(func(p *cfsd.Plan) { p.Fenced = true })
	if err = errors.Join(err, sv.Daemon.Heed(ctx)); err != nil && !ShuttingDown() { // Run retries
		sv.Log.Warn("cannot fence the CFS clients", "op", "fence", "err", err)
	}
}

// Unfence lets the CFS clients continue after Fence.
func (sv *Supervisor) Unfence() {
	if _, err := sv.Daemon.Change(func(p *cfsd.Plan) { p.Fenced = false }); err != nil {
		sv.Log.Warn("cannot unfence the CFS clients", "op", "serve", "err", err)
	}
	if len(sv.Daemon.Plan().Mounts) > 0 {
		sv.Wake()
	}
}

// EvictDead makes the CFS servers evict dead nodes. If the cfs daemon does not answer, Run repeats the request.
func (sv *Supervisor) EvictDead(ctx context.Context) error {
	if len(sv.Daemon.Plan().Mounts) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, quickTimeout)
	defer cancel()
	_, err := sv.Daemon.Change(sv.updateNodes)
	_ = sv.Daemon.Heed(ctx)
	return err
}

// AwaitUse blocks until this node uses CFS. It returns false if ctx ends first.
func (sv *Supervisor) AwaitUse(ctx context.Context) bool {
	if len(sv.Daemon.Plan().Mounts) == 0 {
		select {
		case <-ctx.Done():
			return false
		case <-sv.wake:
		}
	}
	return true
}

// Run passes changes of the plan and the membership to the cfs daemon, and polls its status, until ctx ends.
func (sv *Supervisor) Run(ctx context.Context) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		_, members := sv.Cluster.Members().Get()
		_, serving := sv.Cluster.Serving().Get()
		ask, cancel := context.WithTimeout(ctx, HangTimeout)
		var s api.CFSStatus
		_, err := sv.Daemon.Change(sv.updateNodes)
		if err == nil {
			err = sv.Daemon.Heed(ask)
		}
		if err == nil {
			s, err = sv.Daemon.Status(ask, false)
		}
		for _, m := range s.Mounts {
			if m.DiskLost { // package storage remounts the disk or passes it on
				err = errors.Join(err, sv.Daemon.Mute(ask, m.Name))
			}
		}
		if cancel(); ctx.Err() != nil || HandoverEnded() {
			for range retry.Until(ctx, quickTimeout, quickTimeout) { // the cfs daemon is storing the last writes
				sv.Warnings.publishUnsaved(ctx)
			}
			return
		}
		sv.Warnings.publishUnsaved(ctx)
		sv.Warnings.publishLosses(ctx, s.Mounts)
		sv.setStatus(cmp.Or(diagnose(s, err), sv.Warnings.first()))
		select {
		case <-ctx.Done():
			return
		case <-members:
		case <-serving:
		case <-sv.wake:
		case <-tick.C:
		}
	}
}

// diagnose derives a health report from the cfs daemon's answer to a status request.
func diagnose(s api.CFSStatus, err error) api.PartInfo {
	if err != nil {
		return api.PartInfo{Wrong: "its root hangs: " + err.Error(), Todo: "see the node's log"}
	}
	for _, m := range s.Mounts {
		if m.Waiting < HangTimeout {
			continue
		}
		what, why := "its root", "does not answer"
		if m.Dir != "/" {
			what = m.Dir
		}
		if m.Connected {
			why = "is waiting for its disk or for another node"
		} else if m.Error != "" {
			why = "is unreachable (" + m.Error + ")"
		}
		return api.PartInfo{Wrong: fmt.Sprintf("%s hangs: the server, node %d, %s", what, m.Node, why),
			Todo: "programs block until the server responds; run `ssi cfs status` on that node for details"}
	}
	for _, m := range s.Mounts {
		if w := m.Warning; w != nil {
			return api.PartInfo{Wrong: "in " + m.Dir + ": " + w.Problem, Todo: w.Advice}
		}
	}
	return api.PartInfo{}
}

func (sv *Supervisor) setStatus(s api.PartInfo) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if s.Wrong != "" && sv.status.Wrong == "" {
		sv.Log.Warn("CFS has a problem", "op", "cfs", "err", s.Wrong)
	}
	sv.status = s
}

// Status reports the health of the cfs daemon.
func (sv *Supervisor) Status() api.PartInfo {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return sv.status
}

// Counters returns the contents of /proc/cluster/cfs.
func Counters(daemon *cfsd.Control) []byte {
	ctx, cancel := context.WithTimeout(context.Background(), 2*quickTimeout)
	defer cancel()
	s, err := daemon.Status(ctx, false)
	var b bytes.Buffer
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SERVER\tCONNECTED\tWAIT_MS\tREQUESTS\tHITS\tMESSAGES\tREAD\tWRITTEN\tREVOKES\tEVICTIONS\t"+
		"INODES\tTOKENS\tJOURNAL\tDIRECTORY")
	for _, m := range s.Mounts {
		for _, cell := range []any{m.Node, m.Connected, m.Waiting.Milliseconds(), m.Requests, m.Hits, m.Messages,
			m.BytesRead, m.BytesWritten, m.Revokes, m.Evictions, m.Inodes, m.Tokens, m.Journal} {
			fmt.Fprint(w, cell, "\t")
		}
		fmt.Fprintln(w, m.Dir)
	}
	if err != nil {
		fmt.Fprintln(w, "#", err)
	}
	_ = w.Flush() // writing to a buffer cannot fail
	return b.Bytes()
}
