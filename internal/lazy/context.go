// Package lazy provides contexts that cost little unless something waits for them.
//
// A context of the standard library starts a timer and registers with its parent when it is created. The several
// contexts of one call between nodes took about 7% of its time. These do so at the first call of Done, which a call
// that never blocks does not reach. They behave like the standard ones otherwise.
//
// The package has no goroutines. The lock of a context is acquired before that of its parent.
package lazy

import (
	"cmp"
	"context"
	"sync"
	"time"
)

type lazyContext struct {
	parent   context.Context
	deadline time.Time // zero if it has none of its own

	mu     sync.Mutex
	cause  error           // of a cancellation while real was nil
	real   context.Context // nil until it is needed
	cancel context.CancelCauseFunc
}

// WithCancelCause is like context.WithCancelCause.
func WithCancelCause(parent context.Context) (context.Context, context.CancelCauseFunc) {
	c := &lazyContext{parent: parent}
	return c, c.end
}

// WithCancel is like context.WithCancel.
func WithCancel(parent context.Context) (context.Context, context.CancelFunc) {
	c := &lazyContext{parent: parent}
	return c, func() { c.end(nil) }
}

// WithTimeout is like context.WithTimeout.
func WithTimeout(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	c := &lazyContext{parent: parent, deadline: time.Now().Add(timeout)}
	return c, func() { c.end(nil) }
}

func (c *lazyContext) Deadline() (time.Time, bool) {
	if d, ok := c.parent.Deadline(); c.deadline.IsZero() || ok && d.Before(c.deadline) {
		return d, ok
	}
	return c.deadline, true
}

func (c *lazyContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.realize().Done()
}

func (c *lazyContext) Err() error {
	if ctx := c.realIfNeeded(); ctx != nil {
		return ctx.Err()
	}
	return nil
}

// Value also serves context.Cause, and the registration of children.
func (c *lazyContext) Value(key any) any {
	if ctx := c.realIfNeeded(); ctx != nil {
		return ctx.Value(key)
	}
	return c.parent.Value(key)
}

// realIfNeeded returns nil if the context has not ended, and nothing has waited for it.
func (c *lazyContext) realIfNeeded() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.real == nil && !c.ended() {
		return nil
	}
	return c.realize()
}

func (c *lazyContext) end(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.real == nil && !c.ended() {
		c.cause = cmp.Or(cause, context.Canceled)
	} else if c.cause == nil {
		c.realize()
		c.cancel(cause)
	}
}

// ended is called with mu, while real is nil.
func (c *lazyContext) ended() bool {
	return c.cause != nil || c.parent.Err() != nil || !c.deadline.IsZero() && time.Until(c.deadline) <= 0
}

// realize returns the standard context, which it creates once. It is called with mu.
func (c *lazyContext) realize() context.Context {
	switch {
	case c.real != nil:
	case c.cause != nil: // whatever has happened since
		c.real, c.cancel = context.WithCancelCause(context.WithoutCancel(c.parent))
		c.cancel(c.cause)
	case c.deadline.IsZero():
		c.real, c.cancel = context.WithCancelCause(c.parent)
	default:
		ctx, cancel := context.WithDeadline(c.parent, c.deadline)
		c.real, c.cancel = ctx, func(error) { cancel() }
	}
	return c.real
}
