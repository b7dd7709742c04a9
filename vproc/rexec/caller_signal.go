package rexec

import (
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// caughtSignal is a signal that waits to be forwarded.
type caughtSignal struct {
	info   sys.Siginfo
	number uint64 // see persist.Caller.AddSignal
}

// catchSignals delivers the signals to forward on a channel until stop is called. SIGCONT goes to c.cont instead, but
// see caller.continues. Ignored signals stay ignored.
func (c *caller) catchSignals() (signals <-chan caughtSignal, stop func(), err error) {
	next, end, err := c.self.catch()
	if err != nil {
		return nil, nil, fmt.Errorf("signals: %w", err)
	}
	out, done := make(chan caughtSignal, signalBuffer), make(chan struct{})
	queue := func(s caughtSignal) {
		if s.info.Signal == unix.SIGCONT {
			c.continues.Add(1)
			poll.Wake(c.continued)
		}
		select {
		case out <- s:
		case <-done:
		}
	}
	var g sync.WaitGroup
	g.Go(func() {
		defer close(out)
		number := c.firstSignal
		for info, err := next(); err == nil && !poll.Closed(done); info, err = next() {
			if info.Signal == unix.SIGCONT && c.hosted == nil || isWakeup(&info) {
				poll.Wake(c.cont)
			} else {
				queue(caughtSignal{info, number})
				number++
			}
		}
	})
	return out, func() { close(done); end(); g.Wait() }, nil
}

// isWakeup reports whether a signal is a SIGCONT from the kernel or a daemon. It is neither queued nor recorded.
func isWakeup(info *sys.Siginfo) bool {
	return info.Signal == unix.SIGCONT && !protocol.IsClusterPID(info.PID)
}

func (c currentProcess) catch() (next func() (sys.Siginfo, error), end func(), err error) {
	if !c.opts.Surrogate {
		return notify()
	}
	c.ignored = map[unix.Signal]bool{unix.SIGHUP: signal.Ignored(unix.SIGHUP),
		unix.SIGINT: signal.Ignored(unix.SIGINT)}
	return notifyInfo()
}

// notify catches signals in a process that is not a surrogate.
func notify() (next func() (sys.Siginfo, error), end func(), err error) {
	in := make(chan os.Signal, signalBuffer)
	signal.Notify(in, unix.SIGCONT)
	for _, sig := range forwarded() {
		if !signal.Ignored(sig) {
			signal.Notify(in, sig)
		}
	}
	next = func() (sys.Siginfo, error) {
		if sig, ok := <-in; ok {
			return sys.Siginfo{Signal: sig.(unix.Signal)}, nil
		}
		return sys.Siginfo{}, io.EOF
	}
	return next, func() { signal.Stop(in); close(in) }, nil
}

// notifyInfo is like notify for a surrogate: it catches more signals, and reports their senders. It avoids package
// os/signal, which would start two more threads in every caller.
func notifyInfo() (next func() (sys.Siginfo, error), end func(), err error) {
	list := append(forwarded(), unix.SIGCONT, unix.SIGPIPE, unix.SIGABRT, unix.SIGCHLD, unix.SIGSTKFLT, unix.SIGPWR,
		unix.SIGSEGV, unix.SIGBUS, unix.SIGFPE, unix.SIGILL, unix.SIGTRAP, unix.SIGSYS)
	for sig := unix.Signal(firstRealTime); sig <= 64; sig++ {
		list = append(list, sig)
	}
	caught, err := sys.NotifyInfo(list)
	if err != nil {
		return nil, nil, err
	}
	return caught.Next, func() { _ = caught.Close() }, nil
}

// signalBuffer is how many signals may come before the SIGCONT that suspend waits for.
const signalBuffer = 64

// firstRealTime is SIGRTMIN in the C library, which reserves two signals.
const firstRealTime = 34

// forwarded returns the signals that every caller forwards, apart from SIGCONT.
func forwarded() []unix.Signal {
	return []unix.Signal{
		unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2,
		unix.SIGALRM, unix.SIGVTALRM, unix.SIGPROF, unix.SIGIO, unix.SIGXCPU, unix.SIGXFSZ,
		unix.SIGTSTP, unix.SIGWINCH,
	}
}

// forwardSignal handles a signal that the caller received.
func (c *caller) forwardSignal(info *sys.Siginfo) {
	switch sig := info.Signal; {
	case sig == unix.SIGPIPE && info.PID == int32(os.Getpid()): // from a failed write; see output
	case sig == unix.SIGCONT:
		c.continues.Add(-1)
		c.continueCommand(0)
	case c.hosted != nil && isChildSignal(info):
		c.hosted.reportChildren(nil)
	case !c.placed && c.ignored[sig]: // only a placed command inherits ignored signals
	case sig == unix.SIGWINCH && (c.term != nil || !c.placed):
		c.sendSize()
	case c.placed || c.opts.Surrogate && sig != unix.SIGTSTP:
		if sig == unix.SIGWINCH { // the size must arrive before the signal
			c.sendSize()
		}
		c.jobStop = c.jobStop || sig == unix.SIGTSTP && info.Code == sys.CodeKernel
		if c.send(protocol.InfoFrame(info)); c.hosted != nil && isJobSignal(info) {
			c.hosted.host.forwarders.signal(c.hosted.PID, info)
		}
	case sig == unix.SIGTSTP && c.term == nil:
		// Without a terminal its process group is orphaned there, and the
		// kernel would ignore SIGTSTP.
		c.stopped++
		c.send(protocol.Frame(protocol.KindSignal, byte(unix.SIGSTOP)))
		c.suspend(false, unix.SIGTSTP)
		c.continueCommand(0)
	default: // if the command stops, KindStopped reports it
		c.send(protocol.Frame(protocol.KindSignal, byte(sig)))
	}
}

// stopTimeout is how long to wait for a stop, which never happens in an orphaned process group.
const stopTimeout = 300 * time.Millisecond

// isTTYStop reports whether sig results from using a terminal in the background.
func isTTYStop(sig unix.Signal) bool { return sig == unix.SIGTTIN || sig == unix.SIGTTOU }

// mirrorStop stops the caller as the command was stopped: with its process group, as a terminal does, or alone.
func (c *caller) mirrorStop(e event) {
	var group bool
	sig, woken := e.sig, c.woken
	if c.woken = false; woken && isTTYStop(sig) && c.tty != nil && c.self.foreground(c.tty.File) {
		c.continueCommand(e.number) // the command continued before it regained the foreground
		return
	}
	switch sig {
	case unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU:
		// For a placed command without a terminal, the sender has already chosen which processes to stop.
		group = c.term != nil || !c.placed
	default:
		group, sig = false, unix.SIGSTOP
	}
	if c.suspend(group && !c.jobStop, sig) || c.term == nil || c.inForeground {
		if c.continues.Load() == 0 { // otherwise forwardSignal does it
			c.continueCommand(e.number)
		}
		c.woken = true
		return
	}
	// The kernel does not stop an orphaned process group: nobody could continue
	// it. The command gets its terminal, so that it does not ask for it again and
	// again, and waits for input that never comes.
	c.inForeground = true
	c.sendContinue(0)
}

// suspend stops this process, with its process group or alone, and returns when
// it is continued. It returns false if the stop did not happen.
func (c *caller) suspend(group bool, sig unix.Signal) bool {
	c.jobStop = false
	if c.term != nil {
		c.term.Restore()
	}
	select {
	case <-c.cont: // discard an earlier SIGCONT
	default:
	}
	return c.self.stop(group, sig)
}

func (c currentProcess) stop(group bool, sig unix.Signal) bool {
	if handler, err := sys.SetAction(sig, sys.Ignore()); err == nil {
		// Stop the others first, ignoring the signal here: a signal to a group skips surrogates.
		defer func() { _, _ = sys.SetAction(sig, handler) }()
	}
	if group {
		_ = unix.Kill(0, sig)
	}
	_, _ = sys.SetAction(sig, sys.Action{})
	_ = unix.Kill(unix.Getpid(), sig)
	periods := 2 // the stop may hit another thread a moment later, and the first period pass during it
	if sig == unix.SIGSTOP && unix.Getpid() != 1 {
		periods = 100 // the stop is certain, and a late SIGCONT would be taken for a new one
	}
	for range periods {
		select {
		case <-c.cont:
			return true
		case <-time.After(stopTimeout):
		}
	}
	return false
}
