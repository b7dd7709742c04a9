package rexec

import (
	"context"
	"sync"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/rexec/protocol"
)

// handlers are what is under way at a server; each can be ended with a reason.
type handlers struct {
	node   id.Node
	ctx    context.Context // ends with close
	cancel context.CancelFunc
	wg     sync.WaitGroup
	start  chan struct{} // closed by the first unfence or fence

	mu     sync.Mutex
	fenced string // why nothing is run; empty: it is
	closed bool
	active map[handler]id.Node // running handlers, and the other node of each; 0: it is for a user of this one
}

// ender is a command or a relay: something that can be ended with a reason.
type handler interface {
	fail(f *Failure) // does not block
}

// ending is why something is ended.
type failState struct {
	once    sync.Once
	failure *Failure        // once failed is closed
	healthy context.Context // canceled by fail
	cancel  context.CancelFunc
	failed  <-chan struct{} // healthy.Done()
}

func newFailState() failState {
	ctx, cancel := context.WithCancel(context.Background())
	return failState{healthy: ctx, cancel: cancel, failed: ctx.Done()}
}

// fail gives the reason, if there is none yet; it does not block.
func (e *failState) fail(f *Failure) {
	e.once.Do(func() {
		e.failure = f
		e.cancel()
	})
}

// newHandlers makes them; with fenced, what is asked for waits for the first fence or
// unfence.
func newHandlers(node id.Node, fenced string) *handlers {
	s := &handlers{node: node, fenced: fenced, active: map[handler]id.Node{}, start: make(chan struct{})}
	if fenced == "" {
		close(s.start)
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// enter notes a handler; the failure says why it may not start. It waits for a
// daemon that has just started: its users see one node, before and after.
func (s *handlers) enter(ctx context.Context, e handler, peer id.Node, count *int) *Failure {
	ctx, cancel := context.WithTimeout(ctx, protocol.OpenTimeout)
	defer cancel()
	select {
	case <-s.start:
	case <-s.ctx.Done():
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed:
		return protocol.Failf(errno.Unavailable, s.node, "the ssi daemon is shutting down")
	case s.fenced != "" && peer != 0:
		return protocol.Failf(errno.Fenced, s.node, "lost contact with the cluster and runs nothing: %s", s.fenced)
	case *count >= MaxRunning:
		return protocol.Failf(errno.Full, s.node, "%d remote commands run already, which is the limit", MaxRunning)
	}
	*count++
	s.active[e] = peer
	s.wg.Add(1)
	return nil
}

func (s *handlers) leave(e handler, count *int) {
	s.mu.Lock()
	*count--
	delete(s.active, e)
	s.mu.Unlock()
	s.wg.Done()
}

// failAll ends the handlers that match.
func (s *handlers) failAll(f *Failure, match func(peer id.Node) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e, peer := range s.active {
		if match(peer) {
			e.fail(f)
		}
	}
}

// fence refuses what is asked for later, with cause, until unfence.
func (s *handlers) fence(cause string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fenced = cause
	select {
	case <-s.start:
	default:
		close(s.start)
	}
}

// unfence lets handlers run again.
func (s *handlers) unfence() { s.fence("") }

// ending reports whether close was called.
func (s *handlers) closing() bool { return s.ctx.Err() != nil }

// close ends everything and waits.
func (s *handlers) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.failAll(protocol.Failf(errno.Unavailable, s.node, "the ssi daemon is shutting down"), func(id.Node) bool { return true })
	s.wg.Wait()
}
