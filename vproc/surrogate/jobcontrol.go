package surrogate

import (
	"bytes"
	"encoding/binary"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Sending a stop signal discards a pending SIGCONT, and sending SIGCONT discards pending stop signals (prepare_signal
// in kernel/signal.c). An ordinary process has already been affected by then, but a surrogate's signal has no effect
// until it is forwarded. The functions here keep such signals from being lost.

// Stop stops the surrogate with sig. If group is set, it first stops the rest of the process group. It reports whether
// the surrogate stopped: only SIGSTOP stops an orphaned group. A pending SIGCONT is left for Next.
func (p *Process) Stop(sig unix.Signal, group bool) (stopped bool) {
	_ = p.do(func(t *tracee) error {
		if group { // through the seccomp filter, because members may be on any node
			_ = t.filtered(true)
			_, _ = t.call(unix.SYS_KILL, 0, int(sig))
			_ = t.filtered(false)
			t.setAction(sig, sys.Ignore()) // discards the surrogate's own copy
		}
		before := t.stops
		stopped = t.raise(unix.SIGURG, sig) == nil && t.stops > before
		return nil
	})
	return stopped
}

// Stopped reports whether the surrogate is stopped.
func (p *Process) Stopped() (stopped bool) {
	_ = p.do(func(t *tracee) error {
		_ = t.block(0)                    // if this fails, so does the call
		_, err := t.call(unix.SYS_GETPID) // which notices a SIGCONT
		stopped = t.stopped
		return err
	})
	return stopped
}

// Continue continues the surrogate if it is stopped. Pending signals are left for Next, which does not report this
// SIGCONT.
func (p *Process) Continue() {
	_ = p.do(func(t *tracee) error {
		_ = t.block(0) // if this fails, so does the call
		if _, err := t.call(unix.SYS_GETPID); err != nil || !t.stopped {
			return err
		}
		return t.raise(unix.SIGCONT, unix.SIGCONT)
	})
}

// raise sends the signal sent, and on delivery replaces it with sig, which has its default action.
func (t *tracee) raise(sent, sig unix.Signal) error {
	if sig != unix.SIGCONT { // sigaction(2) would discard a pending one
		t.setAction(sig, sys.Action{})
	}
	t.raised, t.replacement = sent, sig
	defer func() { t.raised = 0 }()
	if err := t.block(^(1<<(sent-1) | 1<<(sig-1) | 1<<(unix.SIGCONT-1))); err != nil {
		return err
	}
	// A signal to the thread is delivered before those to the process, and is not merged with them.
	if unix.Tgkill(t.PID, t.PID, sent) != nil { // RLIMIT_SIGPENDING may forbid a real-time signal
		if err := unix.PidfdSendSignal(t.pidfd, sent, nil, 0); err != nil {
			return err
		}
	}
	_, err := t.call(unix.SYS_GETPID)
	return err
}

// noteStopped records whether the surrogate is in a group-stop.
func (t *tracee) noteStopped(stopped bool) {
	if stopped {
		t.stops++
	} else if t.stopped && t.raised != unix.SIGCONT {
		t.expectsContinue = true
	}
	t.stopped = stopped
}

// noteSignal queues a signal for Next. If it has discarded the SIGCONT that continued the surrogate, a SIGCONT from
// the same sender is queued first.
func (t *tracee) noteSignal(sig unix.Signal, info []byte, take func(*unix.Siginfo)) {
	switch sig {
	case unix.SIGSTOP, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU:
		if t.raised == unix.SIGCONT { // it was discarded, so the next SIGCONT is from another sender
			t.raised = 0
		}
		if t.expectsContinue {
			discarded := bytes.Clone(info)
			binary.NativeEndian.PutUint32(discarded, uint32(unix.SIGCONT))
			t.caught(discarded)
		}
		t.expectsContinue = false
	case unix.SIGCONT:
		t.expectsContinue = false
	}
	t.queue(info, take)
}
