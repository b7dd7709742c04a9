package rexec

import (
	"maps"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/adoption"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
)

// A job that is restarted from a checkpoint arrives like one that migrates. However, its IDs may have been reused, and
// a client waits for its exit.

// RightsOf returns the rights of a caller who restarts a job, or nil for root. It refuses the callers that could not
// start a command on another node.
func (s *Server) RightsOf(call *api.Call) (*image.Rights, error) {
	peer := call.Peer
	if peer.PID == 0 || peer.Limited {
		return nil, errno.New(errno.Permission, "", 0, "a caller in a container cannot restart a job")
	}
	var in api.ExecRequest
	var spec proc.Spec
	if err := s.confine(call, &in, &spec); err != nil || peer.Root() {
		return nil, err
	}
	p := peer.Privileges
	u := &image.Rights{UID: peer.UID, GID: peer.GID, Groups: peer.Groups,
		Inheritable: p.Inheritable, Bounding: p.Bounding, NoNewPrivs: p.NoNewPrivs}
	req, err := &protocol.Request{}, u.ReadAttributes(int(peer.PID))
	if err == nil {
		err = readCallerAttributes(call, &in, req) // last, because it proves that the PID was the caller's
	}
	u.Nice, u.Limits = int32(req.Spec.Nice), req.Spec.Limits
	return u, err
}

func (h migrationHost) Expect(ids []id.PID) (done func(), err error) {
	at := h.adopted
	if err := at.mark(); err != nil {
		return nil, err
	}
	if pid := at.expect(ids); pid != 0 {
		return nil, adoption.InUse(h.c.Node, pid)
	}
	done = func() {
		at.mu.Lock()
		for _, pid := range ids {
			delete(at.expected, pid)
		}
		at.mu.Unlock()
		homes := map[id.Node]bool{}
		for _, pid := range ids {
			homes[pid.Home()] = true
		}
		for home := range homes {
			h.nodeLink.notifyHome(home)
		}
	}
	if pid := h.holders.claim(ids, false); pid != 0 {
		done()
		return nil, adoption.InUse(h.c.Node, pid)
	}
	return done, nil
}

// expect adds IDs to the reports. If one is expected already, it returns that instead.
func (at *adoptedTable) expect(ids []id.PID) id.PID {
	at.mu.Lock()
	defer at.mu.Unlock()
	if i := slices.IndexFunc(ids, func(pid id.PID) bool { return at.expected[pid] }); i >= 0 {
		return ids[i]
	}
	for _, pid := range ids {
		at.expected[pid] = true
	}
	return 0
}

func (at *adoptedTable) expectedIDs(home id.Node) []id.PID {
	at.mu.Lock()
	defer at.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Keys(at.expected)), func(pid id.PID) bool {
		return pid.Home() != home
	})
}

// claim serves adoption.Service.Claim.
func (r *commandRunner) claim(ids []id.PID) adoption.ClaimResult {
	r.adopted.mu.Lock()
	i := slices.IndexFunc(ids, func(pid id.PID) bool { return r.adopted.expected[pid] })
	if r.adopted.mu.Unlock(); i >= 0 {
		return adoption.ClaimResult{Checked: true, InUse: ids[i], Rival: true}
	}
	return adoption.ClaimResult{Checked: true, InUse: r.holders.claim(ids, true)}
}

// claim returns one of the IDs that is in use here, or 0. With reserve, it reserves those that belong to this node.
func (ht *holderTable) claim(ids []id.PID, reserve bool) id.PID {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	ht.claimed = sys.Boottime()
	ht.c.Places.Tidy()
	used := map[id.PID]bool{}
	pids, _ := proc.Numbers("/proc") // it is always mounted
	for _, pid := range pids {
		for _, n := range idsOf(int32(pid)) {
			used[n] = true
		}
	}
	for _, n := range ids {
		pid := int32(n)
		if _, held := ht.held[pid]; held || ht.returning[pid] > 0 || used[n] && !ht.reserved[pid] {
			return n
		} else if !reserve || !ht.isHome(pid) {
			continue
		} else if ht.c.Places.ReserveID(ht.ctx, pid) != nil {
			return n
		}
		ht.reserved[pid] = true
	}
	return 0
}

func (h migrationHost) WatchExit(pid int32) (ended <-chan *unix.WaitStatus, stop func()) {
	w, c := &h.procs.watchers, make(chan *unix.WaitStatus, 1)
	w.Store(pid, c)
	return c, func() { w.CompareAndDelete(pid, c) }
}

// exitWatchers maps PIDs to the channels of WatchExit.
type exitWatchers struct{ sync.Map }

func (w *exitWatchers) end(pid int32, status *unix.WaitStatus) {
	if c, watched := w.LoadAndDelete(pid); watched {
		c.(chan *unix.WaitStatus) <- status
	}
}
