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

// A parent's pidfd for a remote child refers to the local process that represents the child, so the kernel handles
// poll(2) and waitid(2). It also delivers signals sent through the pidfd, which the seccomp supervisor does not see. A
// mirror belongs to root and does not handle signals, so it is converted to an intermediate surrogate, which forwards
// them to the real process.

const (
	// signalTimeout is how long forwarding a signal is retried.
	signalTimeout = 30 * time.Second
	// overflowID is the kernel's overflow ID, for a user or a group that is to own nothing.
	overflowID = 65534
)

// convert turns a child's mirror, if there is one, into an intermediate surrogate.
func (cm *childMirrors) convert(parent int32, child image.Signalled) error {
	if !cm.c.Places.Yield(parent, child.PID) {
		return nil
	}
	return cm.intermediates.convertPlaceholder(child, &intermediate{})
}

// convertPlaceholder turns a placeholder that Places has yielded into an intermediate surrogate, or kills it.
func (it *intermediateTable) convertPlaceholder(child image.Signalled, fresh *intermediate) error {
	err := sys.OnThread(func() error {
		if err := it.borrow(child.PID, userIDs{child.User, child.Saved, child.Saved}); err != nil {
			return err
		}
		p, err := image.Seize(it.ctx, int(child.PID), nil)
		if err != nil {
			return err
		}
		var b inject.Batch
		shedPlaceholder(&b, true)
		b.Call("setresuid", unix.SYS_SETRESUID, child.User, child.Saved, child.Saved)
		if err = errors.Join(p.Park(false), p.Main().Run(&b)); err == nil {
			err = it.convertTo(p, fresh, [protocol.TokenSize]byte{}, func(*intermediate) {})
		}
		if err != nil {
			p.Kill()
		}
		return err
	})
	if err != nil {
		_ = unix.Kill(int(child.PID), unix.SIGKILL) // the PID is still valid: nothing has reaped it
		it.nodeLink.setPlaceholder(child.PID, false)
	}
	return err
}

// signalForwarder forwards the signals of an intermediate surrogate to its process, as the real user. It is not safe
// for concurrent use.
type signalForwarder struct {
	env         *daemonEnv
	pid, parent int32
	user        sys.Credentials
	known       [][]byte // siginfo_t of the pending signals that migrated with the process
	all         bool     // the surrogate is a holder
}

// newSignalForwarder returns the forwarder for a process. If the calling thread traces it, the signals that are
// pending now are not forwarded.
func (it *intermediateTable) newSignalForwarder(pid int32) *signalForwarder {
	own, _ := proc.RelativesOf(pid) // these calls fail only if the process was killed
	s := &signalForwarder{env: it.daemonEnv, pid: pid, parent: own.Parent,
		user: sys.Credentials{UID: overflowID, GID: overflowID}}
	status, _ := proc.File(int(pid), "status")
	_, _ = fmt.Sscan(string(proc.Field(status, "Uid")), &s.user.UID)
	s.known, _ = sys.PendingSignals(int(pid), true)
	return s
}

// forwardNext waits up to collectInterval for a signal, and reports whether one arrived. Except for a holder, it
// forwards only signals sent through a pidfd; group and terminal signals reach the process directly.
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
	} else if info := sys.DecodeSiginfo(raw); info.Code == siQueue ||
		info.Code == siUser && (s.all || info.PID == s.parent) || info.Code == siTKill && s.all {
		s.forward(p, info.Signal)
	}
	return true
}

// forward sends a signal. It retries if the signal certainly did not arrive.
func (s *signalForwarder) forward(p *surrogate.Process, sig unix.Signal) {
	ctx, cancel := context.WithTimeout(s.env.ctx, signalTimeout)
	defer cancel()
	var err error
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		if s.env.killingGuests() {
			return
		}
		var again bool
		_, again, err = s.send(ctx, sig, false)
		if err == nil || errors.Is(err, unix.ESRCH) && poll.Closed(p.Done()) {
			return
		} else if !again {
			break
		}
	}
	s.env.log.Warn("a signal sent through a pidfd may not have been delivered",
		"op", "rexec", "pid", s.pid, "signal", sig, "err", err)
}

// send makes one request, and returns the process's node, if known, and whether a retry is safe. If atHome is
// set, the signal goes to the surrogate on the home node.
func (s *signalForwarder) send(ctx context.Context, sig unix.Signal, atHome bool) (node id.Node, again bool,
	err error) {
	var c *api.Client
	if err := sys.As(s.user, func() (err error) { c, err = api.Dial(ctx); return err }); err != nil {
		return 0, true, err
	}
	defer func() { _ = c.Close() }()
	target := api.ProcessTarget{PID: id.PID(s.pid), Surrogate: atHome}
	var got api.ProcessResults
	if err := c.Call(ctx, api.ProcessSignal, api.SignalProcesses{Targets: []api.ProcessTarget{target},
		Signal: int(sig), Timeout: int(signalTimeout.Milliseconds())}, &got); err != nil {
		return 0, false, err
	}
	for _, r := range got.Results {
		if r.Error != "" {
			return r.Node, false, errors.New(r.Error)
		} else if r.Errno != 0 {
			return r.Node, r.Errno == unix.ESRCH, r.Errno // the process may be migrating
		}
		node = r.Node
	}
	return node, false, nil
}
