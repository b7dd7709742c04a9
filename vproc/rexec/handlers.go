package rexec

import (
	"context"
	"sync"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/rexec/protocol"
)

// handlers tracks the requests that a Server or Daemon is serving, so that they can be limited and canceled.
type handlers struct {
	node   id.Node
	ctx    context.Context // canceled by close
	cancel context.CancelFunc
	wg     sync.WaitGroup
	start  chan struct{} // closed by the first unfence or fence

	mu      sync.Mutex
	fenced  string    // why remote requests are refused; empty if they are not
	served  bool      // fenced has been empty
	resumed time.Time // the end of the last outage
	closed  bool
	active  map[handler]id.Node // the peer node of each handler, or 0 for a local user
}

// handler is a command or relay that can be canceled.
type handler interface {
	fail(f *Failure) // does not block
}

// failState records why a handler was canceled.
type failState struct {
	once    sync.Once
	failure *Failure        // valid once failed is closed
	healthy context.Context // canceled by fail
	cancel  context.CancelFunc
	failed  <-chan struct{} // healthy.Done()
}

func newFailState() failState {
	ctx, cancel := context.WithCancel(context.Background())
	return failState{healthy: ctx, cancel: cancel, failed: ctx.Done()}
}

// fail cancels the handler. The first failure counts. It does not block.
func (e *failState) fail(f *Failure) {
	e.once.Do(func() {
		e.failure = f
		e.cancel()
	})
}

// newHandlers returns an empty set. If fenced is not empty, requests wait for the first call of fence or unfence.
func newHandlers(node id.Node, fenced string) *handlers {
	s := &handlers{node: node, fenced: fenced, active: map[handler]id.Node{}, start: make(chan struct{})}
	if fenced == "" {
		close(s.start)
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// enter registers a handler, or returns why it may not start. It waits while the daemon starts up, so that users do
// not notice a restart.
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
		return protocol.Failf(errno.Fenced, s.node, "lost contact with the cluster and refuses commands: %s", s.fenced)
	case *count >= MaxRunning:
		return protocol.Failf(errno.Full, s.node, "the limit of %d remote commands is reached; try again later",
			MaxRunning)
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

// failAll cancels the handlers whose peer matches.
func (s *handlers) failAll(f *Failure, match func(peer id.Node) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e, peer := range s.active {
		if match(peer) {
			e.fail(f)
		}
	}
}

// fence refuses new remote requests with cause, until unfence.
func (s *handlers) fence(cause string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.served && s.fenced != "" {
		s.resumed = time.Now()
	}
	s.served, s.fenced = s.served || s.fenced == "", cause
	select {
	case <-s.start:
	default:
		close(s.start)
	}
}

// unfence lets handlers run again.
func (s *handlers) unfence() { s.fence("") }

// closing reports whether close was called.
func (s *handlers) closing() bool { return s.ctx.Err() != nil }

// close cancels all handlers and waits for them.
func (s *handlers) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.failAll(protocol.Failf(errno.Unavailable, s.node, "the ssi daemon is shutting down"),
		func(id.Node) bool { return true })
	s.wg.Wait()
}
