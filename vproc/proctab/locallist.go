package proctab

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/place"
)

// list serves api.ProcessList. One goroutine a node fills the channel; this one
// writes to the caller.
func (l *Local) list(ctx context.Context, c *api.Call, req api.ListProcesses) error {
	if len(req.PIDs) > api.MaxPIDs {
		return errno.New(errno.Invalid, "list processes", 0, "%d processes named; the limit is %d",
			len(req.PIDs), api.MaxPIDs)
	}
	nodes, err := l.scope("list processes", req.Node, req.Local)
	if err != nil {
		return err
	}
	explicit := req.Node != 0 || req.Local // else everything is at its home, or where that says
	if !explicit {
		nodes = homes(nodes, req.PIDs)
		for _, n := range homes(l.unreachable(), req.PIDs) {
			if err := c.Send(api.ProcessBatch{Node: n, Error: outageReason(n)}); err != nil {
				return err
			}
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &listing{Local: l, ctx: ctx, uid: c.Peer.UID, req: req, timeout: nodeTimeout(req.Timeout),
		batches: make(chan api.ProcessBatch, len(nodes)), explicit: explicit,
		listed: map[id.PID]bool{}, migrants: map[id.PID]bool{}}
	go func() {
		defer close(s.batches)
		each(ctx, nodes, s.timeout, func(ctx context.Context, _ int, n id.Node) { s.listHome(ctx, n) })
		s.listMissed()
	}()
	for b := range s.batches {
		if err == nil {
			if err = c.Send(b); err != nil {
				cancel() // and let the goroutines end
			}
		}
	}
	return err
}

// listing is one call of api.ProcessList.
type listing struct {
	*Local
	ctx      context.Context
	uid      uint32
	req      api.ListProcesses
	timeout  time.Duration // for each node
	explicit bool          // the caller has named the node, so processes are not followed
	batches  chan api.ProcessBatch

	mu       sync.Mutex
	listed   map[id.PID]bool // the processes that were sent
	migrants map[id.PID]bool // the processes that a migration may have hidden
}

// send passes a batch to the caller. A process that migrates meanwhile is listed only once.
func (s *listing) send(n id.Node, b api.ProcessBatch) error {
	s.mu.Lock()
	b.Node, b.Processes = n, slices.DeleteFunc(b.Processes, func(p api.Process) bool {
		repeated := s.listed[p.PID] && p.PID.Home() != 0
		s.listed[p.PID] = true
		return repeated
	})
	s.mu.Unlock()
	select {
	case s.batches <- b:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s *listing) fail(n id.Node, err error) {
	_ = s.send(n, api.ProcessBatch{Error: reason(n, s.timeout, err)}) // fails only if the caller is gone
}

// listHome lists node n, and follows the named processes that have left it.
func (s *listing) listHome(ctx context.Context, n id.Node) {
	req := s.req
	if !s.explicit {
		req.PIDs = ofNode(req.PIDs, n)
	}
	last, err := s.listNode(ctx, s.uid, n, &req, func(b api.ProcessBatch) error { return s.send(n, b) })
	if err != nil {
		s.fail(n, err)
	}
	if err != nil || s.explicit {
		return
	}
	moves, _ := place.DecodeMoves(last.GetMoves()) // an older node sends none
	byNode := map[id.Node][]id.PID{}
	for _, m := range last.GetMoved() {
		byNode[id.Node(m.GetNode())] = append(byNode[id.Node(m.GetNode())], id.PID(m.GetPid()))
	}
	for _, host := range slices.Sorted(maps.Keys(byNode)) {
		if err := s.listSome(ctx, host, byNode[host]); err != nil {
			s.fail(host, err)
		} else {
			moves.Moving = append(moves.Moving, byNode[host]...)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, pid := range moves.Moving {
		s.migrants[pid] = true
	}
}

// listSome lists some processes of node n, without its load.
func (s *listing) listSome(ctx context.Context, n id.Node, pids []id.PID) error {
	if _, err := s.choose("list processes", n); err != nil {
		return err
	}
	req := s.req
	req.PIDs = pids
	_, err := s.listNode(ctx, s.uid, n, &req, func(b api.ProcessBatch) error {
		b.Load = nil
		return s.send(n, b)
	})
	return err
}

// listMissed searches for the migrants that no node has listed. It runs after all calls of listHome have returned.
func (s *listing) listMissed() {
	ctx, cancel := context.WithTimeout(s.ctx, s.timeout)
	defer cancel()
	for _, pid := range slices.Sorted(maps.Keys(s.migrants)) {
		for tries := 0; !s.listed[pid] && tries < maxListTries; tries++ {
			n, exists, err := s.find(ctx, s.owner(ctx, 0, pid), pid, s.timeout)
			if exists {
				err = s.listSome(ctx, n, []id.PID{pid})
			}
			if _, down := s.choose("", n); err != nil && down == nil {
				s.fail(n, err)
				return
			}
			if !exists || err != nil {
				break
			}
		}
	}
}

// maxListTries is how often a listing follows a process that leaves a node just after it was found there.
const maxListTries = 8

// homes leaves only the nodes that can have one of pids; all if pids is empty
// or has a node-local one.
func homes(nodes []id.Node, pids []id.PID) []id.Node {
	if len(pids) == 0 {
		return nodes
	}
	var wanted [id.MaxNode + 1]bool
	for _, p := range pids {
		h := p.Home()
		if h == 0 || h > id.MaxNode {
			return nodes
		}
		wanted[h] = true
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(n id.Node) bool { return !wanted[n] })
}

// ofNode leaves only those that node n can have; all if there are none.
func ofNode(pids []id.PID, n id.Node) []id.PID {
	return slices.DeleteFunc(slices.Clone(pids), func(p id.PID) bool {
		h := p.Home()
		return h != 0 && h <= id.MaxNode && h != n
	})
}

// listNode lists node n, and returns its last reply.
func (l *Local) listNode(ctx context.Context, uid uint32, n id.Node, req *api.ListProcesses,
	send func(api.ProcessBatch) error) (last *ListReply, err error) {
	pids := make([]int32, len(req.PIDs))
	for i, p := range req.PIDs {
		pids[i] = int32(p)
	}
	got := 0
	take := func(rep *ListReply) error {
		if got += len(rep.GetProcesses()); got > maxProcesses || len(rep.GetProcesses()) > batchSize {
			return errno.New(errno.Full, "list processes", n, "the reply has more processes than a node can have")
		}
		b := api.ProcessBatch{Processes: make([]api.Process, len(rep.GetProcesses()))}
		for i, m := range rep.GetProcesses() {
			b.Processes[i] = process(n, m)
		}
		if rep.GetLoad() != nil {
			b.Load = load(n, rep.GetLoad())
			if last = rep; len(rep.GetMoved()) > len(pids) {
				return errno.New(errno.Full, "list processes", n, "the reply has more processes than were requested")
			}
		}
		return send(b)
	}
	ask := &ListRequest{Pids: pids, Login: req.Login, Uid: uid}
	if n == l.cluster.Self() {
		err = l.node.List(ctx, ask, take)
		return last, err
	}
	err = l.cluster.Stream(ctx, n, methodList, ask, func(item []byte) error {
		var rep ListReply
		if err := proto.Unmarshal(item, &rep); err != nil {
			return errno.New(errno.Unknown, "list processes", n,
				"cannot decode the reply (%w); the node may run a different version", err)
		}
		return take(&rep)
	})
	if err == nil && last == nil {
		err = errno.New(errno.Other, "list processes", n, "the list ended early")
	}
	return last, err
}
