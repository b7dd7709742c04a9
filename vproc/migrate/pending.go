package migrate

import (
	"context"
	"time"

	"ssi/internal/retry"
	"ssi/vproc/rexec/protocol"
)

// pending is a migration that has not finished on this node. After a failure, it can outlast its requester.
type pending struct {
	pid   int32
	query func() // asks the source for the outcome
}

// addPending registers a pending migration until done is called, which may happen more than once.
func (eng *Engine) addPending(pid int32, query func()) (done func()) {
	p := &pending{pid, query}
	eng.c.Lock.Lock()
	defer eng.c.Lock.Unlock()
	eng.pending[p] = true
	return func() {
		eng.c.Lock.Lock()
		defer eng.c.Lock.Unlock()
		delete(eng.pending, p)
	}
}

// awaitPending waits a limited time for the earlier migrations of a process. If one remains, the new one is refused
// when it finds the PID or a socket in use, or the process parked.
func (eng *Engine) awaitPending(pid int32) {
	ctx, cancel := context.WithTimeout(eng.ctx, protocol.OpenTimeout)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		p := eng.findPending(pid)
		if p == nil {
			return
		}
		p.query()
	}
}

func (eng *Engine) findPending(pid int32) *pending {
	eng.c.Lock.Lock()
	defer eng.c.Lock.Unlock()
	for p := range eng.pending {
		if p.pid == pid {
			return p
		}
	}
	return nil
}
