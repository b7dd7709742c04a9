package supervise

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"golang.org/x/sys/unix"
)

// overlappingFlushes shares errors between concurrent flushes of a file system. The daemons report a lost write only
// once, but Linux reports it to every syncfs(2) that is running.
type overlappingFlushes struct {
	mu      sync.Mutex
	running map[*flushCall]bool
}

type flushCall struct {
	name   string
	done   chan struct{}
	errno  unix.Errno // its own result
	shared unix.Errno // the result of a call that ended while this one ran
}

// run calls flush. It also fails if a concurrent call for the same name returns an errno.
func (o *overlappingFlushes) run(ctx context.Context, name string, flush func() error) error {
	call := o.begin(name)
	err := flush()
	errors.As(err, &call.errno)
	others := o.end(call)
	if err != nil {
		return err
	}
	for _, other := range others {
		select {
		case <-other.done:
			call.shared = cmp.Or(call.shared, other.errno)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if call.shared != 0 {
		return call.shared
	}
	return nil
}

func (o *overlappingFlushes) begin(name string) *flushCall {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.running == nil {
		o.running = map[*flushCall]bool{}
	}
	call := &flushCall{name: name, done: make(chan struct{})}
	o.running[call] = true
	return call
}

// end passes the result of a call to those that are still running, and returns them.
func (o *overlappingFlushes) end(call *flushCall) (others []*flushCall) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.running, call)
	close(call.done)
	for other := range o.running {
		if other.name == call.name {
			other.shared, others = cmp.Or(other.shared, call.errno), append(others, other)
		}
	}
	return others
}
