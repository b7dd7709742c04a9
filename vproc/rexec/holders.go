package rexec

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/adoption"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// A holder has the PID of an adopted process on its home node. It is an intermediate surrogate that forwards all
// signals that processes send to it, because the seccomp filter passes calls to this node's PIDs to the kernel. A
// process that leaves its home node becomes its own holder, so its parent can still wait for it.

// holderTable holds the IDs of this node that adopted processes use on other nodes; see package adoption.
type holderTable struct {
	*daemonEnv
	nodeLink      *nodeLink
	intermediates *intermediateTable

	mu        sync.Mutex              // acquired before intermediate.mu
	held      map[int32]time.Duration // processes, with the sys.Boottime at which they left this node, or 0
	reserved  map[int32]bool          // other IDs
	returning map[int32]int           // the number of migrations to this node that need each ID
	claimed   time.Duration           // the sys.Boottime of the last claim
}

// notes has the host of each holder's process, for the next rexecd.
func (ht *holderTable) notes() proc.Notes {
	return proc.Notes{Dir: filepath.Join(ht.c.RunDir, "holders")}
}

func (ht *holderTable) note(pid int32, host id.Node) error {
	pidfd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	notes := ht.notes()
	return cmp.Or(os.MkdirAll(notes.Dir, 0o700), notes.Put(pid, pidfd, host.String()))
}

// recover marks the holders among the intermediate surrogates of the previous rexecd, and adds those that it had not
// recorded as such yet.
func (ht *holderTable) recover(found map[int32]*intermediate) {
	_ = ht.notes().Each(func(pid int32, pidfd *os.File, text string) { // fails if there never was a holder
		_ = pidfd.Close()
		host, err := id.ParseNode(text)
		if r := ht.intermediates.addInherited(found, pid); r != nil && err == nil {
			r.holder, r.mayBeStopped, ht.held[pid] = true, true, sys.Boottime()
			ht.nodeLink.setHeld(pid, host)
		}
	})
	marks, _ := filepath.Glob(api.SysVReturning + "*") // the pattern is valid
	for _, mark := range marks {
		pid, err := strconv.ParseInt(strings.TrimPrefix(mark, api.SysVReturning), 10, 32)
		if err != nil {
			continue
		}
		ht.held[int32(pid)] = sys.Boottime() // the next update creates its holder or removes the mark
		text, _ := os.ReadFile(mark)         // then that update finds the host
		if host, err := id.ParseNode(string(text)); err == nil {
			ht.nodeLink.setHeld(int32(pid), host)
		}
	}
}

// returningMark is the file that tells iod not to take the end of a holder for that of its process. It has the host
// of the process, for the next rexecd.
func returningMark(pid int32) string { return fmt.Sprint(api.SysVReturning, pid) }

// release forgets a process that has exited, or that runs on this node again.
func (ht *holderTable) release(pid int32) {
	_ = os.Remove(returningMark(pid)) // it rarely exists
	delete(ht.held, pid)
	ht.nodeLink.setHeld(pid, 0)
}

// replace turns a frozen process that is leaving for a host into its holder. migrated has the siginfo_t of the pending
// signals that its copy has. After an error the process must be ended.
func (ht *holderTable) replace(p *inject.Process, host id.Node, token [protocol.TokenSize]byte,
	migrated [][]byte) error {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	pid := int32(p.PID)
	ht.held[pid] = sys.Boottime()
	ht.nodeLink.setHeld(pid, host)
	// The end of its parent here is not that of its real parent.
	_, err := p.Main().Call("PR_SET_PDEATHSIG", unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, 0)
	if err = cmp.Or(err, image.LeaveGuests(p.PID), ht.note(pid, host)); err != nil {
		return err
	}
	return ht.intermediates.convertTo(p, &intermediate{holder: true, migrated: migrated}, token,
		func(*intermediate) {})
}

// update creates and ends holders and placeholders.
func (ht *holderTable) update(h *adoption.Holds) (r adoption.Result) {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	if ht.shuttingDown() {
		return r
	} else if h.Complete {
		ht.releaseUnused(h)
	}
	for pid, p := range h.Processes {
		if err := ht.hold(int32(pid), p, h.Began); err != nil {
			ht.log.Debug("cannot hold the PID of an adopted process", "op", "adoption", "pid", pid, "err", err)
			r.Conflicts = append(r.Conflicts, pid)
		}
	}
	for _, pid := range h.Others {
		_, held := ht.held[int32(pid)]
		// It usually fails because a holder is in that group or session.
		if !held && ht.returning[int32(pid)] == 0 && ht.c.Places.ReserveID(ht.ctx, int32(pid)) == nil {
			ht.reserved[int32(pid)] = true
		}
	}
	slices.Sort(r.Conflicts)
	r.Held = len(ht.held) + len(ht.reserved) + len(h.Others)
	return r
}

// releaseUnused ends the holders of the processes that have exited, with their exit status if it is known.
func (ht *holderTable) releaseUnused(h *adoption.Holds) {
	for pid, since := range ht.held {
		if _, runs := h.Processes[id.PID(pid)]; runs || since > h.Began || ht.returning[pid] > 0 {
			continue
		}
		status, known := h.Exits[id.PID(pid)]
		if !known {
			status = unix.WaitStatus(unix.SIGKILL)
		}
		_ = os.Remove(returningMark(pid)) // before the holder ends
		ht.end(pid, status)
		ht.release(pid)
	}
	for pid := range ht.reserved {
		_, used := slices.BinarySearch(h.Others, id.PID(pid))
		if !used && !h.Processes[id.PID(pid)].Arriving && ht.claimed < h.Began {
			ht.unreserve(pid)
		}
	}
}

func (ht *holderTable) unreserve(pid int32) {
	ht.c.Places.Unreserve(pid)
	delete(ht.reserved, pid)
}

// end ends a holder, if there is one.
func (ht *holderTable) end(pid int32, status unix.WaitStatus) {
	ht.intermediates.with(pid, func(r *intermediate) {
		if r.holder {
			ht.intermediates.end(r, status)
		}
	})
	ht.notes().Drop(pid)
}

func (ht *holderTable) isHolder(pid int32) bool {
	r := ht.intermediates.lookup(pid)
	return r != nil && r.holder
}

// hold ensures that a process has a holder, and records its host as of the time began.
func (ht *holderTable) hold(pid int32, p adoption.Process, began time.Duration) error {
	since := ht.held[pid]
	switch {
	case since > began || ht.returning[pid] > 0 || p.Arriving: // the copy does not have its users yet
		return nil
	case !ht.isHolder(pid):
		if err := ht.create(pid, p); err != nil {
			return err
		}
	case ht.notes().Text(pid) != p.Node.String():
		if err := ht.note(pid, p.Node); err != nil {
			return err
		}
	}
	_ = os.Remove(returningMark(pid)) // it rarely exists
	ht.held[pid] = since
	ht.nodeLink.setHeld(pid, p.Node)
	ht.mirrorState(pid, p.State)
	return nil
}

// mirrorState stops and continues a holder with its process, if a parent on this node may wait for that.
func (ht *holderTable) mirrorState(pid int32, state byte) {
	ht.intermediates.with(pid, func(r *intermediate) {
		switch p := r.p.Load(); {
		case state == 'T':
			if own, _ := proc.RelativesOf(pid); own.Parent > 1 && !ht.isHolder(own.Parent) && !p.Stopped() {
				r.mayBeStopped = true
				p.Stop(unix.SIGSTOP, false)
			}
		case state != 0 && state != 't' && r.mayBeStopped: // a traced process may be either
			r.mayBeStopped = false
			p.Continue()
		}
	})
}

func (ht *holderTable) create(pid int32, p adoption.Process) error {
	if err := ht.c.Places.Reserve(ht.ctx, pid); err != nil {
		return err
	}
	if err := cmp.Or(image.LeaveGuests(int(pid)), ht.note(pid, p.Node)); err != nil {
		ht.unreserve(pid)
		return err
	}
	if delete(ht.reserved, pid); !ht.c.Places.YieldReserved(pid) {
		return errors.New("its placeholder has exited")
	}
	return ht.intermediates.convertPlaceholder(image.Signalled{PID: pid, User: p.User, Saved: p.Saved},
		&intermediate{holder: true})
}

// holdsAny reports whether any of the IDs is held.
func (ht *holderTable) holdsAny(ids []int32) bool {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	return slices.ContainsFunc(ids, ht.holds) || len(ht.formerMembers(ids)) > 0
}

func (ht *holderTable) holds(pid int32) bool {
	_, held := ht.held[pid]
	return held || ht.reserved[pid]
}

// free ends the holders and placeholders of IDs that an arriving job needs. Until done is called, calls to those
// processes still go to their host, and no new holders are created.
func (ht *holderTable) free(ids []int32) (done func(), err error) {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	held, former := slices.ContainsFunc(ids, ht.holds), ht.formerMembers(ids)
	if held || len(former) > 0 {
		if err := ht.checkUnused(ids); err != nil && held {
			return nil, err
		} else if err != nil { // the session stays in use, so the holders in it may stay too
			former = nil
		}
	}
	holders := slices.DeleteFunc(slices.Clone(ids), func(pid int32) bool { return !ht.isHolder(pid) })
	if err := image.CheckUnwatched(slices.Compact(slices.Sorted(slices.Values(holders)))); err != nil {
		return nil, err
	}
	for _, pid := range slices.Concat(former, ids) {
		if ht.isHolder(pid) {
			if err := os.WriteFile(returningMark(pid), []byte(ht.notes().Text(pid)), 0o600); err != nil {
				return nil, err
			}
			// The end of its parent sends SIGHUP to a stopped holder, which dies of that if rexecd crashes.
			ht.intermediates.killable().Drop(pid)
		}
	}
	for _, pid := range former {
		ht.end(pid, unix.WaitStatus(unix.SIGKILL))
	}
	for _, pid := range ids {
		if ht.returning[pid]++; ht.holds(pid) {
			ht.end(pid, unix.WaitStatus(unix.SIGKILL))
			ht.unreserve(pid)
		}
	}
	poll.Until(ht.ctx, protocol.GraceTimeout, func() bool { // a zombie also keeps its group and session in use
		return !slices.ContainsFunc(former, func(pid int32) bool { return unix.Kill(int(pid), 0) == nil })
	})
	if held || len(former) > 0 || slices.ContainsFunc(ids, ht.c.Places.Stands) {
		ht.c.Places.Tidy()
	}
	return func() {
		ht.mu.Lock()
		defer ht.mu.Unlock()
		for _, pid := range ids {
			if ht.returning[pid]--; ht.returning[pid] == 0 {
				delete(ht.returning, pid)
			}
		}
		ht.nodeLink.notifyHome(ht.c.Node)
	}, nil
}

// formerMembers returns the holders that would keep the groups and sessions of an arriving job in use. Their processes
// have usually just exited. For the others, the next update creates new holders.
func (ht *holderTable) formerMembers(ids []int32) (former []int32) {
	if len(ids) == 0 {
		return nil
	}
	for pid := range ht.held {
		own, _ := proc.LogicalRelativesOf(pid)
		if !slices.Contains(ids, pid) && (own.Parent <= 1 || ht.isHolder(own.Parent)) &&
			(slices.Contains(ids, own.Group) || slices.Contains(ids, own.Session)) {
			former = append(former, pid)
		}
	}
	return former
}

// checkUnused fails if a process would notice the end of the holders, or would keep an ID in use.
func (ht *holderTable) checkUnused(ids []int32) error {
	pids, err := proc.Numbers("/proc")
	for _, number := range pids {
		pid := int32(number)
		own, exists := proc.LogicalRelativesOf(pid)
		switch holder := ht.isHolder(pid); {
		case !exists || own.State == 'Z' || ht.c.Places.Stands(pid):
		case holder && slices.Contains(ids, pid) && own.Parent > 1 && !ht.isHolder(own.Parent):
			return fmt.Errorf("process %d on this node still waits for its child %d", own.Parent, pid)
		case !holder && (slices.Contains(ids, own.Group) || slices.Contains(ids, own.Session)):
			return fmt.Errorf("process %d on this node is still in its session or process group", pid)
		}
	}
	return err
}

// returned records that a process runs on this node again, if this is its home.
func (ht *holderTable) returned(pid int32) {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	ht.release(pid)
}
