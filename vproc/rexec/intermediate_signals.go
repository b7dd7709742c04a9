package rexec

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// A parent's pidfd of a child that is elsewhere is one of what stands for that here, so poll(2) and waitid(2) are the
// kernel's. So is a signal by it: the gate does not hear of that. A mirror is root's and deaf, so it becomes a
// remnant, and each remnant has its signals sent on to its process.

const (
	// passTime is for how long that is tried.
	signalTimeout = 30 * time.Second
	// noRights is the kernel's overflow ID, for a user or a group that is to own nothing.
	overflowID = 65534
)

// retireMirror makes the mirror of a child a remnant, if there is one.
func (cm *childMirrors) convert(parent int32, child image.Signalled) error {
	if !cm.c.Places.Yield(parent, child.PID) {
		return nil
	}
	err := sys.OnThread(func() error {
		p, err := image.Seize(cm.ctx, int(child.PID), nil)
		if err != nil {
			return err
		}
		var b inject.Batch // no user may get at what gives orders to stand-ins
		b.Call("close", unix.SYS_CLOSE_RANGE, 0, ^uint32(0), 0)
		b.Call("munmap", unix.SYS_MUNMAP, sys.ArenaAddr, sys.ArenaSize)
		b.Call("setgroups", unix.SYS_SETGROUPS, 0, 0)
		b.Call("setresgid", unix.SYS_SETRESGID, overflowID, overflowID, overflowID)
		b.Call("setresuid", unix.SYS_SETRESUID, child.User, child.Saved, child.Saved)
		if err = p.Main().Run(&b); err == nil {
			err = cm.intermediates.convert(p, nil, [protocol.TokenSize]byte{}, func(*intermediate) {})
		}
		if err != nil {
			p.Kill()
		}
		return err
	})
	if err != nil {
		_ = unix.Kill(int(child.PID), unix.SIGKILL) // its parent stands still, and has not waited for it
		cm.nodeLink.setPlaceholder(child.PID, false)
	}
	return err
}

// passer sends the signals of a remnant on to its process, as its real user. It is for one goroutine.
type signalForwarder struct {
	env         *daemonEnv
	pid, parent int32
	user        sys.Credentials
	known       [][]byte // the siginfo_t of those that waited when the process left, and have gone with it
}

// newPasser is for one that this thread traces.
func (it *intermediateTable) newSignalForwarder(pid int32) *signalForwarder {
	own, _ := proc.RelativesOf(pid) // all these fail only if it was killed
	s := &signalForwarder{env: it.daemonEnv, pid: pid, parent: own.Parent, user: sys.Credentials{UID: overflowID, GID: overflowID}}
	status, _ := proc.File(int(pid), "status")
	_, _ = fmt.Sscan(string(proc.Field(status, "Uid")), &s.user.UID)
	s.known, _ = sys.PendingSignals(int(pid), true)
	return s
}

// passNext waits for one, at most for reviewTime, and reports whether it has come. Only those by a pidfd are passed
// on: one to its process group or from its terminal has reached the process by itself.
func (s *signalForwarder) forwardNext(p *surrogate.Process) bool {
	const siUser, siQueue = 0, -1
	ctx, cancel := context.WithTimeout(s.env.ctx, collectInterval)
	defer cancel()
	raw, err := p.Next(ctx.Done())
	if err != nil {
		return false
	}
	if i := slices.IndexFunc(s.known, func(k []byte) bool { return bytes.Equal(k, raw) }); i >= 0 {
		s.known = slices.Delete(s.known, i, i+1)
	} else if info := sys.DecodeSiginfo(raw); info.Code == siUser && info.PID == s.parent || info.Code == siQueue {
		s.forward(p, info.Signal)
	}
	return true
}

// passRest is for one that is done.
func (s *signalForwarder) forwardRest(p *surrogate.Process) {
	for s.forwardNext(p) {
	}
	if p.Killed() { // its parent takes the process for killed
		s.forward(p, unix.SIGKILL)
	}
}

// pass sends one, and again for as long as it has certainly not arrived, or two do no more than one.
func (s *signalForwarder) forward(p *surrogate.Process, sig unix.Signal) {
	ctx, cancel := context.WithTimeout(s.env.ctx, signalTimeout)
	defer cancel()
	var err error
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		if s.env.killingGuests() {
			return
		}
		var again bool
		if again, err = s.send(ctx, sig); err == nil || errors.Is(err, unix.ESRCH) && poll.Closed(p.Done()) {
			return
		} else if !again {
			break
		}
	}
	s.env.log.Warn("a signal by a pidfd may not have arrived", "op", "rexec", "pid", s.pid, "signal", sig, "err", err)
}

// send asks the role node once.
func (s *signalForwarder) send(ctx context.Context, sig unix.Signal) (again bool, err error) {
	var c *api.Client
	if err := sys.As(s.user, func() (err error) { c, err = api.Dial(ctx); return err }); err != nil {
		return true, err
	}
	defer func() { _ = c.Close() }()
	var got api.ProcessResults
	if err := c.Call(ctx, api.ProcessSignal, api.SignalProcesses{Targets: []api.ProcessTarget{{PID: id.PID(s.pid)}},
		Signal: int(sig), Timeout: int(signalTimeout.Milliseconds())}, &got); err != nil {
		return sig == unix.SIGKILL, err
	}
	for _, r := range got.Results {
		if r.Error != "" {
			return sig == unix.SIGKILL, errors.New(r.Error)
		} else if r.Errno != 0 {
			return r.Errno == unix.ESRCH, r.Errno // it may be between two nodes
		}
	}
	return false, nil
}
