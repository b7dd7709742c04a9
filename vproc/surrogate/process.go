package surrogate

import (
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Name is that of the file of its program.
const Name = proc.Surrogate

// maxSignals is how many may wait for Next; more are lost.
const maxSignals = 1 << 16

// ErrEnded is the error about one that was killed or released.
var ErrEnded = errors.New("the surrogate has ended")

// Is reports whether a process of this node is one.
func Is(pid int) bool { return proc.Program(pid) == Name }

// Process is one that is held. Its methods are safe for concurrent use.
type Process struct {
	PID int

	tracer   sys.Thread
	confined bool // see HasOwnFilter
	hooks    Hooks
	stopping chan struct{} // closed when it takes no more orders
	done     chan struct{}

	zombie, killed bool // owned by the tracer

	turn   sync.Mutex
	orders chan func(*tracee) // of capacity 1
	unshed string             // the argument of ShedSoon, until it takes effect; guarded by turn

	mu      sync.Mutex
	signals [][]byte      // siginfo_t
	more    chan struct{} // of capacity 1: there are some
}

// Hooks are optional functions that the tracer calls.
type Hooks struct {
	// Ended is called when the surrogate has ended, before its parent can know that. killed means by SIGKILL, and not
	// by Exit. Meanwhile, Exit and Release wait, and other methods fail.
	Ended func(killed bool)
	// Signal reports whether Next is to return a signal, given its siginfo_t. It must not block. If the tracer dies
	// before take has set the Signo of its argument, the next tracer gets the signal again. Calling take is optional.
	Signal func(info []byte, take func(*unix.Siginfo)) bool
	// ForwardStop makes Next return SIGSTOP if the surrogate is already stopped. The signal was meant for its process.
	ForwardStop bool
	// Handoff, if set, provides the process and its tracer. Hold waits for that.
	Handoff *Handoff
}

// Hold begins to trace a process that has executed the program. Exit or Release must follow.
func Hold(pid int, hooks Hooks) (*Process, error) {
	if hooks.Handoff != nil && !<-hooks.Handoff.ready {
		return nil, ErrRefused
	} else if hooks.Handoff == nil && !Is(pid) {
		return nil, fmt.Errorf("process %d is not a surrogate", pid)
	}
	p := &Process{PID: pid, confined: HasOwnFilter(pid), hooks: hooks, done: make(chan struct{}),
		orders: make(chan func(*tracee), 1), more: make(chan struct{}, 1), stopping: make(chan struct{})}
	held := make(chan error)
	trace := func() {
		defer close(p.done)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer p.reap()
		defer close(p.stopping)
		defer p.tracer.Enter()()
		t, err := attach(p)
		if held <- err; err == nil {
			t.run()
		}
	}
	if hooks.Handoff != nil {
		hooks.Handoff.work <- trace
	} else {
		go trace()
	}
	if err := <-held; err != nil {
		return nil, fmt.Errorf("surrogate %d: %w", pid, err)
	}
	return p, nil
}

// Done is closed when it has ended, and its parent can know that; or is released.
func (p *Process) Done() <-chan struct{} { return p.done }

// reap passes a surrogate that has ended to its parent.
func (p *Process) reap() {
	if !p.zombie {
		return
	}
	if p.hooks.Ended != nil {
		p.hooks.Ended(p.killed)
	}
	for err := error(unix.EINTR); errors.Is(err, unix.EINTR); {
		_, err = unix.Wait4(p.PID, nil, unix.WALL, nil)
	}
}

// do calls f while it stands still.
func (p *Process) do(f func(*tracee) error) error {
	p.turn.Lock()
	defer p.turn.Unlock()
	result, name := make(chan error, 1), p.unshed
	p.unshed = ""
	order := func(t *tracee) {
		if name != "" {
			_ = t.shed(name, nil) // fails only if the process was killed
		}
		result <- f(t)
	}
	select {
	case p.orders <- order:
	case <-p.stopping:
	}
	p.tracer.Interrupt(func() bool { return len(p.orders) == 0 })
	select {
	case err := <-result:
		return err
	case <-p.stopping:
		if len(result) > 0 {
			return <-result
		}
		return ErrEnded
	}
}

// caught queues a signal that is not the cause of a stop.
func (p *Process) caught(info []byte) { p.queue(info, func(*unix.Siginfo) {}) }

func (p *Process) queue(info []byte, take func(*unix.Siginfo)) {
	p.mu.Lock()
	full := len(p.signals) >= maxSignals
	if p.mu.Unlock(); full || p.hooks.Signal != nil && !p.hooks.Signal(info, take) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.signals = append(p.signals, info)
	select {
	case p.more <- struct{}{}:
	default:
	}
}

// Next waits for a signal that it was sent, and returns its siginfo_t. The error is io.EOF when there are no more
// because it is done, or stop is closed.
func (p *Process) Next(stop <-chan struct{}) ([]byte, error) {
	for over := false; ; {
		p.mu.Lock()
		if len(p.signals) > 0 {
			defer p.mu.Unlock()
			info := p.signals[0]
			p.signals = p.signals[1:]
			return info, nil
		}
		if p.mu.Unlock(); over {
			return nil, io.EOF
		}
		select {
		case <-p.more:
		case <-p.done:
			over = true
		case <-stop:
			return nil, io.EOF
		}
	}
}

// Release ends the tracing. Its signals are blocked then, and wait for who holds it next.
func (p *Process) Release() {
	_ = p.do(func(t *tracee) error {
		t.closeChannel()
		t.over = true
		return errors.Join(t.aim(sysPause, [6]uint64{}), unix.PtraceDetach(p.PID))
	})
	<-p.done
}
