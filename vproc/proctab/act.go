package proctab

import (
	"errors"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/vproc/place"
)

// maxSignal is SIGRTMAX of Linux (signal(7)).
const maxSignal = 64

// target is a process or group to act on.
type target struct {
	api.ProcessTarget
	report bool   // for a group: skip its migrating members, and report them in outcome.moves
	group  id.PID // for a process: if not 0, act only if it is in this group
}

// outcome is what became of one target.
type outcome struct {
	errno syscall.Errno // what the kernel of the node said
	moved id.Node       // if not 0, nothing was done, and this is the redirect; see place.Search
	moves place.Moves
}

// action is a system call for a process, or with a negative number for a group.
type action func(id.PID) sys.Call

// act has each target that lives here judged by the kernel, as if who acted itself.
func (r *Reader) act(who sys.Identity, targets []target, call action) ([]outcome, error) {
	out := make([]outcome, len(targets))
	for i, t := range targets {
		var err error
		if out[i], err = r.actHeld(who, t, call); err != nil { // nothing was done to this one
			return nil, errno.New(errno.Permission, "act for a user", r.self,
				"user %d: %w; the ssi daemon must run as root", who.EUID, err)
		}
	}
	return out, nil
}

// actHeld acts on one target while no migration of it can be committed.
func (r *Reader) actHeld(who sys.Identity, t target, call action) (out outcome, err error) {
	release, ok := func() {}, true
	switch {
	case r.places == nil:
	case t.PID > 0:
		release, ok = r.places.Hold(t.PID)
	case t.report:
		out.moves, release = r.places.HoldMoves(-t.PID)
	}
	if !ok {
		return outcome{errno: unix.ESRCH, moved: r.self}, nil
	}
	defer release()
	if n := r.lives(t.PID); n != 0 && !t.Surrogate {
		return outcome{moved: n}, nil
	}
	if out.errno, err = r.one(who, t, out.moves, call); out.errno == unix.ESRCH {
		if out.moved = r.transitRedirect(t.PID); out.moved == 0 && !t.Surrogate {
			out.moved = r.lives(t.PID) // it may have become a surrogate just now
		}
	}
	return out, err
}

// one acts on one target. The error is of this process; what the kernel said to the caller is e.
func (r *Reader) one(who sys.Identity, t target, moves place.Moves, call action) (e syscall.Errno, err error) {
	if t.StartTicks != 0 {
		if got, err := r.startTicks(who.EUID, t.PID); errno.Is(err, errno.Full) {
			return unix.EAGAIN, nil
		} else if err != nil || got != t.StartTicks {
			return unix.ESRCH, nil // the PID belongs to another process by now
		}
	}
	pids := []id.PID{t.PID}
	switch {
	case t.PID < 0:
		if pids, err = r.group(who.EUID, -t.PID, moves); err != nil {
			return sys.Errno(err), nil
		}
	case r.hidden(t.PID) && (!t.Surrogate || r.lives(t.PID) == 0):
		return unix.ESRCH, nil
	case t.group != 0:
		if group, err := unix.Getpgid(int(t.PID)); err != nil || id.PID(group) != t.group {
			return unix.ESRCH, nil
		}
	}
	e = unix.ESRCH
	done := false
	for part := range slices.Chunk(pids, sys.MaxCalls) {
		calls := make([]sys.Call, len(part))
		for i, pid := range part {
			calls[i] = call(pid)
		}
		if err := sys.Deputize(who, calls); err != nil && !errors.Is(err, sys.ErrDeputyLost) {
			return 0, err
		}
		for i := range calls {
			// as in kill(2), it is a success if one of them was, and otherwise what the last one gave
			switch got := errnoOfCall(&calls[i]); got {
			case 0:
				done = true
			case unix.ESRCH:
			default:
				e = got
			}
		}
	}
	if done {
		e = 0
	}
	return e, nil
}

// errnoOfCall is what the kernel said; EIO if the deputy was killed, as its user may.
func errnoOfCall(c *sys.Call) syscall.Errno {
	if c.Ret == sys.NotMade {
		return unix.EIO
	}
	return c.Errno()
}

func (r *Reader) signal(who sys.Identity, targets []target, signal int) ([]outcome, error) {
	send := func(signal int, to []target) ([]outcome, error) {
		return r.act(who, to, func(pid id.PID) sys.Call {
			return sys.Call{Nr: unix.SYS_KILL, Args: [6]uint64{uint64(pid), uint64(signal)}}
		})
	}
	if signal != int(unix.SIGCONT) {
		return send(signal, targets)
	}
	// Anybody may continue the processes of his session (kill(2)), and the deputy is in that of
	// this one. So only those get it to whom the caller may send others.
	out, err := send(0, targets)
	for i := range out {
		if err == nil && out[i].errno == 0 && out[i].moved == 0 {
			var one []outcome
			if one, err = send(signal, targets[i:i+1]); err == nil {
				out[i] = one[0]
			}
		}
	}
	return out, err
}

func (r *Reader) renice(who sys.Identity, targets []target, nice int) ([]outcome, error) {
	return r.act(who, targets, func(pid id.PID) sys.Call {
		which := unix.PRIO_PROCESS
		if pid < 0 {
			which, pid = unix.PRIO_PGRP, -pid
		}
		return sys.Call{Nr: unix.SYS_SETPRIORITY, Args: [6]uint64{uint64(which), uint64(pid), uint64(nice)}}
	})
}

// checkTargets refuses what must never reach a kernel.
func checkTargets(op string, targets []target) error {
	if len(targets) == 0 || len(targets) > api.MaxPIDs {
		return errno.New(errno.Invalid, op, 0, "%d processes named; one call accepts 1 to %d",
			len(targets), api.MaxPIDs)
	}
	for _, t := range targets {
		switch {
		case t.PID == 0 || t.PID == -1:
			return errno.New(errno.Invalid, op, 0,
				"%d selects many processes of one machine; name the processes or the group", t.PID)
		case t.PID < 0 && t.StartTicks != 0:
			return errno.New(errno.Invalid, op, 0, "a start time applies only to a process, but %d is a group", t.PID)
		case t.PID < -maxPID || t.PID > maxPID:
			return errno.New(errno.Invalid, op, 0, "%d is not a process ID", t.PID)
		case t.Node > id.MaxNode:
			return errno.New(errno.Invalid, op, 0, "%d is not a node number (1 to %d)", t.Node, id.MaxNode)
		}
	}
	return nil
}

// maxPID is PID_MAX_LIMIT of include/linux/threads.h.
const maxPID = 1 << 22

func checkSignal(n int) error {
	if n < 0 || n > maxSignal {
		return errno.New(errno.Invalid, "signal", 0, "%d is not a signal (0 to %d)", n, maxSignal)
	}
	return nil
}
