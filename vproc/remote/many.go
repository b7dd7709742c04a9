package remote

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/place"
)

// maxMembers is how many processes or threads of this node one call reaches. A
// node has 32,768 PIDs, see id.PIDShift, and those of window 0.
const maxMembers = 65536

// killRounds is how often the processes are listed for a signal that ends or stops
// them, until there is no new one: what they create meanwhile must not get away.
const killRounds = 8

// runMany executes a call to a group, a user or everyone for what is here. If the
// kernel's own way reaches nobody that is protected, it goes; otherwise the
// processes are called one by one, and a process that is created meanwhile may
// miss it (but see killRounds).
func (m *Remote) runMany(r *call.Request, t call.Target, moves place.Moves, s *slot) (call.Reply, error) {
	here := named(r, t)
	switch {
	case m.singly(r, t) || len(moves.Moving) > 0:
		return m.oneByOne(r, t, moves.Moving, s)
	case manner(r) == call.Asks:
		return askKernel(here)
	}
	who := m.identity(&r.Caller)
	if t.Kind == call.OfGroup && m.ofSession(r) && m.groupContinues(r, int(t.ID)) {
		who.Caps |= 1 << unix.CAP_KILL & m.caps
	}
	return m.runCall(here, who, s)
}

// singly tells whether the kernel's own way of a call to many would be wrong here.
func (m *Remote) singly(r *call.Request, t call.Target) bool {
	return r.SendsMigrate() || m.reaches(r, t) || t.Kind == call.Everyone && m.ofSession(r)
}

// ofSession tells whether r sends SIGCONT, which the caller's session may get from
// it whoever the processes belong to.
func (m *Remote) ofSession(r *call.Request) bool {
	return r.Nr == call.Kill && r.Int(1) == int32(unix.SIGCONT)
}

// groupContinues is continues for a group: all of it is in one session.
func (m *Remote) groupContinues(r *call.Request, pgid int) bool {
	if _, err := unix.Getsid(pgid); err == nil {
		return m.continues(r, pgid)
	}
	all, err := listProcesses() // the leader is gone
	if err != nil {
		return false
	}
	i := slices.IndexFunc(all, func(p process) bool { return p.pgrp == pgid })
	return i >= 0 && m.continues(r, all[i].pid)
}

// named is r with the group or user it means in its arguments: 0 would mean the
// deputy's.
func named(r *call.Request, t call.Target) *call.Request {
	here := *r
	switch {
	case t.Kind == call.Everyone:
	case r.Nr == call.Kill:
		here.Args[0] = uint64(-t.ID)
	default:
		here.Args[1] = uint64(t.ID)
	}
	return &here
}

// only is r for one process or thread of those it means.
func only(r *call.Request, pid int) *call.Request {
	here := *r
	if r.Nr == call.Kill {
		here.Args[0] = uint64(pid)
	} else {
		row, _ := r.Nr.Row()
		here.Args[0], here.Args[1] = uint64(row.Self), uint64(pid)
	}
	return &here
}

// oneByOne executes r for each process that it means, except those that are protected or in skip.
func (m *Remote) oneByOne(r *call.Request, t call.Target, skip []id.PID, s *slot) (call.Reply, error) {
	if s != nil {
		sys.StoreKept(s.begun(), 0) // from here on nobody knows how far it came
	}
	rounds := 1
	if sig := unix.Signal(r.Int(1)); r.Nr == call.Kill && (sig == unix.SIGKILL || sig == unix.SIGSTOP) {
		rounds = killRounds
	}
	called := map[int]bool{}
	for _, p := range m.protected() {
		called[p] = true
	}
	for _, pid := range skip {
		called[int(pid)] = true
	}
	var replies []call.Reply
	for range rounds {
		all, err := listProcesses()
		var members []process
		if err == nil {
			members, err = m.members(r, t, slices.DeleteFunc(all, func(p process) bool { return called[p.pid] }))
		}
		if err == nil && len(members) == 0 {
			break
		}
		for _, p := range members {
			called[p.pid] = true
		}
		var part []call.Reply
		if err == nil {
			part, err = m.callMembers(r, members)
			replies = append(replies, part...)
		}
		if err != nil {
			// Some may have been called: it is not to be said that nothing was done.
			m.log.Error("a call did not reach all its target processes", "op", r.Nr.String(), "peer", r.Caller.Node,
				"err", err)
			replies = append(replies, call.Reply{Errno: sys.Errno(err)})
			break
		}
	}
	return combine(r, replies), nil
}

// runMember executes a call to several processes for only one, if it is among them. The call is not recorded.
func (m *Remote) runMember(r *call.Request, pid id.PID) call.Reply {
	own, ok := proc.RelativesOf(int32(pid))
	if !ok {
		return call.Reply{Errno: unix.ESRCH}
	}
	members, err := m.members(r, r.Target(), []process{{int(pid), int(own.Parent), int(own.Group)}})
	var replies []call.Reply
	if err == nil {
		replies, err = m.callMembers(r, members)
	}
	if err != nil {
		return call.Reply{Errno: sys.Errno(err)}
	}
	return combine(r, replies)
}

// callMembers executes r for each of members.
func (m *Remote) callMembers(r *call.Request, members []process) ([]call.Reply, error) {
	var plain, session []sys.Call
	var replies []call.Reply
	for _, p := range members {
		if reply, taken := m.moves(r, p.pid); taken {
			replies = append(replies, reply)
			continue
		}
		c, err := systemCall(only(r, p.pid), nil)
		if err != nil {
			return nil, err
		}
		if m.ofSession(r) && m.continues(r, p.pid) {
			session = append(session, c)
		} else {
			plain = append(plain, c)
		}
	}
	who := m.identity(&r.Caller)
	strong := who
	strong.Caps |= 1 << unix.CAP_KILL & m.caps
	for _, part := range []struct {
		who   sys.Identity
		calls []sys.Call
	}{{who, plain}, {strong, session}} {
		for calls := range slices.Chunk(part.calls, sys.MaxCalls) {
			err := m.deputize(part.who, calls)
			if err != nil && !errors.Is(err, sys.ErrDeputyLost) {
				return replies, err
			}
			for i := range calls {
				replies = append(replies, replyOf(r, &calls[i]))
			}
		}
	}
	return replies, nil
}

// protected is who is not to be reached by a call to many: this process, and those
// that the configuration names.
func (m *Remote) protected() []int {
	all := []int{os.Getpid()}
	if m.cfg.Protected != nil {
		all = append(all, m.cfg.Protected()...)
	}
	return all
}

// reaches tells whether the kernel's own way of r reaches someone protected.
func (m *Remote) reaches(r *call.Request, t call.Target) bool {
	return slices.ContainsFunc(m.protected(), func(pid int) bool {
		if t.Kind == call.OfGroup {
			pgid, err := unix.Getpgid(pid)
			return err == nil && pgid == int(t.ID)
		}
		uid, suid, err := userOf(pid)
		switch {
		case errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH):
			return false
		case err != nil:
			return true
		case t.Kind == call.OfUser:
			return int64(uid) == t.ID
		}
		c := &r.Caller
		return c.Caps&(1<<unix.CAP_KILL) != 0 || uid == c.UID || uid == c.EUID || suid == c.UID || suid == c.EUID ||
			m.continues(r, pid)
	})
}

// process is what /proc says of one process, or of a thread of it.
type process struct{ pid, parent, pgrp int }

// members selects the local processes that r means. That excludes deputies, which are children of this process, and
// the caller of kill(-1).
func (m *Remote) members(r *call.Request, t call.Target, all []process) ([]process, error) {
	self := os.Getpid()
	var members []process
	for _, p := range all {
		isCaller := p.pid == int(r.Caller.PID) && (r.Caller.Node == m.self || id.PID(p.pid).Home() != 0)
		if t.Kind == call.Everyone && (p.pid == 1 || isCaller) || p.parent == self {
			continue
		}
		switch t.Kind {
		case call.OfGroup:
			if p.pgrp != int(t.ID) {
				continue
			}
		case call.OfUser:
			if uid, _, err := userOf(p.pid); err != nil || int64(uid) != t.ID {
				continue
			}
		}
		if m.cfg.Helper != nil && m.cfg.Helper(p.pid, p.parent) {
			continue
		}
		if r.Nr == call.Kill {
			members = append(members, p)
			continue
		}
		for _, tid := range threadsOf(p.pid) { // priorities are those of threads
			members = append(members, process{tid, p.parent, p.pgrp})
		}
	}
	if len(members) > maxMembers {
		return nil, fmt.Errorf("%d processes: %w", len(members), unix.EAGAIN)
	}
	return members, nil
}

// listProcesses lists /proc; who ends meanwhile may be missing.
func listProcesses() ([]process, error) {
	numbers, err := proc.Numbers("/proc")
	if err != nil {
		return nil, err
	}
	all := make([]process, 0, len(numbers))
	for _, pid := range numbers {
		if r, ok := proc.RelativesOf(int32(pid)); ok {
			all = append(all, process{pid, int(r.Parent), int(r.Group)})
		}
	}
	return all, nil
}

func threadsOf(pid int) []int {
	tids, err := proc.Numbers("/proc/" + strconv.Itoa(pid) + "/task")
	if err != nil {
		return []int{pid}
	}
	return tids
}

// userOf is the real and the saved user of a process.
func userOf(pid int) (uid, suid uint32, err error) {
	b, err := proc.File(pid, "status")
	if err != nil {
		return 0, 0, err
	}
	var euid uint32
	if _, err = fmt.Sscan(string(proc.Field(b, "Uid")), &uid, &euid, &suid); err != nil {
		err = fmt.Errorf("status of process %d: %w", pid, err)
	}
	return uid, suid, err
}
