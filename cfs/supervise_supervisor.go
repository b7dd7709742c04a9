package cfs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"text/tabwriter"
	"time"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

const (
	// quickTime is how long the role may take to answer who cannot wait.
	quickTime = time.Second / 2
	// hangTime is after how long a wait for a server is told to all.
	hangTime = 5 * time.Second
)

// want has the role run a file system. The caller sees what the role sees.
func (r *Root) want(ctx context.Context, m cfsd.Mount) error {
	if err := checkKernel(release()); err != nil {
		return err
	}
	if m.Dir == "/" && keeper.OnMachine() && !olderThan(release(), 6, 18) {
		_ = r.Load("loop") // for the sync listener, which reports a missing driver
	}
	if _, err := r.Role.Change(r.noteNodes); err != nil {
		return err
	}
	r.wakeWatch()
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	return r.Role.Want(ctx, m)
}

// noteNodes writes the nodes into the plan, if this one knows how they are now.
func (r *Root) noteNodes(p *cfsd.Plan) {
	if !r.Cluster.Serving().Load().OK {
		return
	}
	p.Nodes = nil
	for _, n := range r.Cluster.Members().Load().Nodes {
		p.Nodes = append(p.Nodes, cfsd.Node{Node: n.Node, Alive: n.State.Alive() && !n.Info.Witness,
			Addrs: append([]string{n.Info.Addr}, n.Info.Others...), Revoked: r.Cluster.Revoked(n.Node)})
	}
}

func (r *Root) wakeWatch() {
	select {
	case r.news <- struct{}{}:
	default:
	}
}

// Fence has the clients of CFS believe nothing that they have cached, until Serve.
func (r *Root) Fence(string) {
	ctx, cancel := context.WithTimeout(context.Background(), quickTime)
	defer cancel()
	_, err := r.Role.Change(func(p *cfsd.Plan) { p.Fenced = true })
	if err = errors.Join(err, r.Role.Heed(ctx)); err != nil && !machineEnds() { // Watch tells it again
		r.Log.Warn("CFS", "op", "fence", "err", err)
	}
}

// Serve lets them go on.
func (r *Root) Serve() {
	if _, err := r.Role.Change(func(p *cfsd.Plan) { p.Fenced = false }); err != nil {
		r.Log.Warn("CFS", "op", "serve", "err", err)
	}
	if len(r.Role.Plan().Mounts) > 0 {
		r.wakeWatch()
	}
}

// Gone has the servers of CFS evict a node. Watch tells a role that does not answer now.
func (r *Root) Gone(ctx context.Context, _ id.Node, _ string) error {
	if len(r.Role.Plan().Mounts) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, quickTime)
	defer cancel()
	_, err := r.Role.Change(r.noteNodes)
	_ = r.Role.Heed(ctx)
	return err
}

// Watch tells the role cfs of the nodes and of disks that move, and looks how it is, until ctx ends. It sleeps while
// there is none.
func (r *Root) Watch(ctx context.Context) error {
	if len(r.Role.Plan().Mounts) == 0 {
		select {
		case <-ctx.Done():
			return nil
		case <-r.news:
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.tendMoves(ctx) })
	tick := time.NewTicker(lookTime)
	defer tick.Stop()
	for {
		_, members := r.Cluster.Members().Get()
		_, serving := r.Cluster.Serving().Get()
		ask, cancel := context.WithTimeout(ctx, hangTime)
		var s api.CFSStatus
		_, err := r.Role.Change(r.noteNodes)
		if err == nil {
			err = r.Role.Heed(ask)
		}
		if err == nil {
			s, err = r.Role.Status(ask, false)
		}
		for _, m := range s.Mounts {
			if m.DiskLost { // the mover mounts it again, or passes it on
				err = errors.Join(err, r.Role.Mute(ask, m.Name))
			}
		}
		if cancel(); ctx.Err() != nil || handedOver() {
			for range retry.Until(ctx, quickTime, quickTime) { // the cfs daemon is storing the last writes
				r.publishUnsaved(ctx)
			}
			return nil
		}
		r.publishUnsaved(ctx)
		r.tellCFS(cmp.Or(judge(s, err), r.warning()))
		select {
		case <-ctx.Done():
			return nil
		case <-members:
		case <-serving:
		case <-r.news:
		case <-tick.C:
		}
	}
}

// judge says what is wrong with the role, by its answer.
func judge(s api.CFSStatus, err error) api.PartInfo {
	if err != nil {
		return api.PartInfo{Wrong: "its root hangs: " + err.Error(), Todo: "see its log"}
	}
	for _, m := range s.Mounts {
		if m.Waiting < hangTime {
			continue
		}
		what, why := "its root", "does not answer"
		if m.Dir != "/" {
			what = m.Dir
		}
		if m.Connected {
			why = "waits for its disk, or for another node"
		} else if m.Error != "" {
			why = "is not reached (" + m.Error + ")"
		}
		return api.PartInfo{Wrong: fmt.Sprintf("%s hangs: the server, node %d, %s", what, m.Node, why),
			Todo: "programs wait, and go on by themselves; `ssi cfs status` there says more"}
	}
	for _, m := range s.Mounts {
		if w := m.Warning; w != nil {
			return api.PartInfo{Wrong: "in " + m.Dir + ": " + w.Problem, Todo: w.Advice}
		}
	}
	return api.PartInfo{}
}

func (r *Root) tellCFS(s api.PartInfo) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.Wrong != "" && r.cfsStatus.Wrong == "" {
		r.Log.Warn("CFS", "op", "cfs", "err", s.Wrong)
	}
	r.cfsStatus = s
}

// Counters is /proc/cluster/cfs.
func Counters(role *cfsd.Control) []byte {
	ctx, cancel := context.WithTimeout(context.Background(), 2*quickTime)
	defer cancel()
	s, err := role.Status(ctx, false)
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
	_ = w.Flush() // into memory
	return b.Bytes()
}
