package surrogate

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// sysPause is a call that not all processors have.
const sysPause = 34

// tracerTime is for how long another tracer is waited for.
const tracerTime = 10 * time.Second

// tracee is a Process for the thread that traces it.
type tracee struct {
	*Process
	pidfd     int
	registers inject.Registers
	over      bool        // it has ended, or is released
	exits     bool        // it is to end
	stopped   bool        // as by SIGSTOP, when it last told of that
	stops     int         // how often it has
	deliver   unix.Signal // when it goes on
	dying     func()      // see BeforeDeath
	channel   *channel    // nil until a call needs it

	raised, replacement unix.Signal // see raise
	expectsContinue     bool        // the surrogate was continued, and that SIGCONT has not been delivered
}

func (t *tracee) thread() inject.Tracee { return inject.Tracee(t.PID) }

// attach begins to trace one, which stands still then.
func attach(p *Process) (t *tracee, err error) {
	t = &tracee{Process: p}
	if t.pidfd, err = unix.PidfdOpen(p.PID, 0); err != nil {
		return nil, err
	}
	if p.hooks.Handoff != nil {
		err = t.adopt()
	} else if err = seize(p.PID); err != nil {
		return nil, errors.Join(err, unix.Close(t.pidfd))
	} else {
		err = cmp.Or(t.halt(), t.filtered(false), t.load())
	}
	if err != nil {
		_, _ = unix.PtraceDetach(p.PID), unix.Close(t.pidfd)
		return nil, err
	}
	t.takeHandledSignal()
	if h := p.hooks.Handoff; p.hooks.ForwardStop && (t.stopped || h != nil && h.stopped) {
		info := make([]byte, sys.SiginfoSize)
		binary.NativeEndian.PutUint32(info, uint32(unix.SIGSTOP))
		t.caught(info)
	}
	return t, nil
}

// adopt takes over the process of a Handoff. If that was killed, run finds its end.
func (t *tracee) adopt() error {
	is := Is(t.PID)
	if alive := t.load() == nil; alive && !is {
		return errors.New("it has executed an unexpected program")
	}
	_ = t.filtered(false) // fails only if the process was killed
	return nil
}

// seize waits for another tracer: until here it has had none, and a role may have taken it for the process that it
// was.
func seize(pid int) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), tracerTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		if err = inject.Tracee(pid).Attach(); !errors.Is(err, unix.EPERM) || !Is(pid) { // Is fails after an exit
			break
		}
	}
	return err
}

// filtered says whether its seccomp filters see its calls. They are those of the program that it was, and may forbid
// anything; but who has a filter itself may not suspend them.
func (t *tracee) filtered(is bool) error {
	options := 0
	if t.dying != nil {
		options = unix.PTRACE_O_TRACEEXIT
	}
	if is {
		return t.thread().SetOptions(options)
	}
	return t.thread().SetOptionsUnfiltered(options)
}

// run lets it sleep and carries out orders until it is over.
func (t *tracee) run() {
	defer func() { _ = unix.Close(t.pidfd) }()
	defer t.closeChannel()
	for t.sleep(); !t.over; {
		select {
		case order := <-t.orders:
			if t.halt() == nil && t.block(^uint64(0)) == nil {
				order(t)
				t.sleep()
			}
		default:
			if _, err := t.wait(); err == nil && t.stopped {
				_, _ = sys.Ptrace(unix.PTRACE_LISTEN, t.PID, 0, nil)
			} else if err == nil {
				_ = unix.PtraceCont(t.PID, 0)
			}
		}
	}
}

// sleep has it wait for signals. The interrupt has it tell whether it is stopped: see "Group-stop" in ptrace(2).
func (t *tracee) sleep() {
	if !t.over && cmp.Or(t.aimAtSleep(), t.thread().Interrupt()) == nil {
		_ = unix.PtraceCont(t.PID, 0) // else it was killed, and wait tells
	}
}

// wait waits for its next stop, and takes the signal that is the reason for that. The error may be EINTR.
func (t *tracee) wait() (ws unix.WaitStatus, err error) {
	if ws, err = t.nextEvent(); errors.Is(err, unix.EINTR) {
		return ws, err
	}
	switch sig := ws.StopSignal(); {
	case err != nil || !ws.Stopped():
		t.over, t.zombie, t.killed = true, err == nil, err == nil && ws.Signal() == unix.SIGKILL && !t.exits
		return ws, ErrEnded
	case ws>>16 == unix.PTRACE_EVENT_EXIT:
		if !t.exits {
			t.dying()
		}
		_ = unix.PtraceCont(t.PID, 0) // it is stopped
		return t.await()
	case ws>>16 == unix.PTRACE_EVENT_STOP:
		t.noteStopped(sig != unix.SIGTRAP)
	case sig == t.raised:
		t.raised, t.deliver = 0, t.replacement
	}
	return ws, nil
}

// nextEvent takes the next stop and queues its signal, or returns the surrogate's end without reaping it.
func (t *tracee) nextEvent() (ws unix.WaitStatus, err error) {
	for ws == 0 { // SIGKILL has ended the stop
		if ws, err = sys.AwaitStop(t.PID); err != nil || !ws.Stopped() {
			break
		}
		var once sync.Once
		take := func(receipt *unix.Siginfo) { once.Do(func() { ws = sys.TakeStop(t.PID, receipt) }) }
		if sig := ws.StopSignal(); sig != t.raised && sig != inject.SyscallStop && ws>>16 == 0 {
			info := make([]byte, sys.SiginfoSize)
			if _, err := sys.Ptrace(unix.PTRACE_GETSIGINFO, t.PID, 0, info); err == nil {
				t.noteSignal(sig, info, take)
			}
		}
		take(new(unix.Siginfo))
	}
	return ws, err
}

// await is wait, whatever interrupts it.
func (t *tracee) await() (ws unix.WaitStatus, err error) {
	for ws, err = t.wait(); errors.Is(err, unix.EINTR); ws, err = t.wait() {
	}
	return ws, err
}

// halt has it stand still.
func (t *tracee) halt() error {
	_ = t.thread().Interrupt() // else it was killed
	_, err := t.await()
	return err
}

// block sets its signal mask.
func (t *tracee) block(mask uint64) error { return t.thread().SetMask(mask) }

func (t *tracee) load() error {
	r, err := t.thread().Registers()
	if err == nil {
		t.registers = r
	}
	return err
}

// aim has it make a call when it goes on. After any its program sleeps, so the tracer may die at any moment.
func (t *tracee) aim(nr int, args [6]uint64) error {
	return t.thread().SetRegisters(t.registers.Calling(sys.IdleCall, nr, args))
}

// call has it make a system call. Arguments that are bytes are copied there, and of waitid(2) back. They take the
// place of what execve(2) has put on its stack, for that page it has anyway.
func (t *tracee) call(nr int, args ...any) (int, error) {
	var words [6]uint64
	var memory []byte
	at := t.registers.SP
	for i, arg := range args {
		if b, is := arg.([]byte); is {
			memory, words[i] = append(memory, b...), at+uint64(len(memory))
		} else {
			words[i] = uint64(arg.(int))
		}
	}
	if _, err := unix.PtracePokeData(t.PID, uintptr(at), memory); err != nil {
		return 0, ErrEnded
	}
	if err := t.aim(nr, words); err != nil {
		return 0, ErrEnded
	}
	for stops := 0; stops == 0 || stops%2 == 1 || t.registers.Interrupted(); { // it enters the call, and leaves it
		_ = unix.PtraceSyscall(t.PID, int(t.deliver)) // else it was killed
		t.deliver = 0
		ws, err := t.await()
		if err == nil && ws.StopSignal() == inject.SyscallStop {
			stops++
			err = t.load()
		}
		if err != nil {
			return 0, ErrEnded
		}
	}
	if result := int(t.registers.AX); result < 0 {
		return 0, unix.Errno(-result)
	}
	for i, arg := range args {
		if b, is := arg.([]byte); is && nr == unix.SYS_WAITID {
			if _, err := unix.PtracePeekData(t.PID, uintptr(words[i]), b); err != nil {
				return 0, ErrEnded
			}
		}
	}
	return int(t.registers.AX), nil
}

func (t *tracee) setAction(sig unix.Signal, to sys.Action) {
	_, _ = t.call(unix.SYS_RT_SIGACTION, int(sig), inject.Bytes(to), 0, 8) // SIGKILL and SIGSTOP have none
}
