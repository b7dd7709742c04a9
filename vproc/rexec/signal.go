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
)

// catchSignals has the signals that go to the command told, and SIGCONT by s.cont; those
// that are ignored stay ignored. stop ends that.
func (s *caller) catchSignals() (signals <-chan sys.Siginfo, stop func(), err error) {
	next, end, err := s.self.catch()
	if err != nil {
		return nil, nil, fmt.Errorf("signals: %w", err)
	}
	out, done := make(chan sys.Siginfo, heldSignals), make(chan struct{})
	var g sync.WaitGroup
	g.Go(func() {
		defer close(out)
		for info, err := next(); err == nil; info, err = next() {
			if info.Signal == unix.SIGCONT {
				wake(s.cont)
				continue
			}
			select {
			case out <- info:
			case <-done:
				return
			}
		}
	})
	return out, func() { close(done); end(); g.Wait() }, nil
}

func (s own) catch() (next func() (sys.Siginfo, error), end func(), err error) {
	if !s.o.Surrogate {
		return notify()
	}
	s.ignored = map[unix.Signal]bool{unix.SIGHUP: signal.Ignored(unix.SIGHUP),
		unix.SIGINT: signal.Ignored(unix.SIGINT)}
	return notifyInfo()
}

// notify catches signals for a process that does more than to run one command.
func notify() (next func() (sys.Siginfo, error), end func(), err error) {
	in := make(chan os.Signal, heldSignals)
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

// notifyInfo is notify for a process that stands for its command: it takes more
// signals, with their senders. It does without package os/signal, which would start two more
// threads in each process that runs a command.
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

// heldSignals is how many signals may come before the SIGCONT that suspend waits for.
const heldSignals = 64

// firstRealTime is SIGRTMIN of the C library, which keeps two to itself.
const firstRealTime = 34

// forwarded are the signals that go to the command when this process receives
// them, beside SIGCONT.
func forwarded() []unix.Signal {
	return []unix.Signal{
		unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2,
		unix.SIGALRM, unix.SIGVTALRM, unix.SIGPROF, unix.SIGIO, unix.SIGXCPU, unix.SIGXFSZ,
		unix.SIGTSTP, unix.SIGWINCH,
	}
}

// signalled passes a signal on.
func (s *caller) signalled(info *sys.Siginfo) {
	switch sig := info.Signal; {
	case sig == unix.SIGPIPE && info.PID == int32(os.Getpid()): // of a write that failed: see output
	case s.held != nil && ofChild(info):
		s.held.tellChildren(nil)
	case !s.placed && s.ignored[sig]: // the command does not; a placed one knows what to ignore
	case sig == unix.SIGWINCH && (s.term != nil || !s.placed):
		s.sendSize()
	case s.placed || s.o.Surrogate && sig != unix.SIGTSTP:
		if sig == unix.SIGWINCH { // before the signal that tells of it
			s.sendSize()
		}
		s.jobStop = s.jobStop || sig == unix.SIGTSTP && info.Code == sys.CodeKernel
		if s.send(infoFrame(info)); s.held != nil && ofJob(info) {
			s.held.d.forwarders.tellHeirs(s.held.PID, info)
		}
	case sig == unix.SIGTSTP && s.term == nil:
		// Without a terminal its process group is orphaned there, and the
		// kernel would ignore SIGTSTP.
		s.stopped++
		s.send(frame(kindSignal, byte(unix.SIGSTOP)))
		s.suspend(false, unix.SIGTSTP)
		s.proceed(0)
	default: // a stop of the command comes back
		s.send(frame(kindSignal, byte(sig)))
	}
}

// contTime is how long a stop may take to happen; it does not happen when the
// process group is orphaned.
const contTime = 300 * time.Millisecond

// byTerminal reports whether a signal stops who uses a terminal in the background.
func byTerminal(sig unix.Signal) bool { return sig == unix.SIGTTIN || sig == unix.SIGTTOU }

// follow stops like the command did: with the whole process group, as a terminal
// does it, or alone.
func (s *caller) follow(e event) {
	var group bool
	sig, woken := e.sig, s.woken
	if s.woken = false; woken && byTerminal(sig) && s.tty != nil && s.self.foreground(s.tty.f) {
		s.proceed(e.number) // it went on before it was told that it has its terminal again
		return
	}
	switch sig {
	case unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU:
		// who stopped a placed one without a terminal stopped the others too, or not
		group = s.term != nil || !s.placed
	default:
		group, sig = false, unix.SIGSTOP
	}
	if s.suspend(group && !s.jobStop, sig) || s.term == nil || s.front {
		s.proceed(e.number)
		s.woken = true
		return
	}
	// The kernel does not stop an orphaned process group: nobody could continue
	// it. The command gets its terminal, so that it does not ask for it again and
	// again, and waits for input that never comes.
	s.front = true
	s.goOn(0)
}

// suspend stops this process, with its process group or alone, and returns when
// it is continued. It returns false if the stop did not happen.
func (s *caller) suspend(group bool, sig unix.Signal) bool {
	s.jobStop = false
	if s.term != nil {
		s.term.restore()
	}
	select {
	case <-s.cont: // of an earlier time
	default:
	}
	return s.self.stop(group, sig)
}

func (s own) stop(group bool, sig unix.Signal) bool {
	if handler, err := sys.SetAction(sig, sys.Ignore()); err == nil {
		// first the others: a group does not mean a surrogate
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
		case <-s.cont:
			return true
		case <-time.After(contTime):
		}
	}
	return false
}
