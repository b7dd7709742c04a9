package persist

import (
	"errors"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// workerIdle is how long an unused worker is kept, so that a quiet command needs no additional process.
const workerIdle = time.Second

// ErrUnknown is the error of a transfer whose result is unknown. The stream cannot continue.
var ErrUnknown = errors.New("a helper process of rexecd was killed; data may be lost")

// workerSet has the workers of a Caller: at most one for each direction and file.
type workerSet struct {
	mu     sync.Mutex // a leaf
	closed bool
	all    map[workerKey]*worker
	busy   [directions]*worker
}

type workerKey struct {
	direction direction
	fd        int
}

type worker struct {
	*sys.Worker
	key  workerKey
	idle *time.Timer
}

// acquire returns a worker and marks it busy. It returns nil if none can be started.
func (ws *workerSet) acquire(key workerKey, journal int) *worker {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	w := ws.all[key]
	if w == nil && !ws.closed {
		process, err := sys.StartWorker(key.fd, journal, int64(key.direction))
		if err != nil {
			return nil
		}
		w = &worker{Worker: process, key: key}
		w.idle = time.AfterFunc(workerIdle, func() { ws.stopIdle(w) })
		if ws.all == nil {
			ws.all = map[workerKey]*worker{}
		}
		ws.all[key] = w
	}
	ws.busy[key.direction] = w
	return w
}

// wait waits for the end of a direction's call, which the previous daemon may have requested.
func (ws *workerSet) wait(d direction, journal int) error {
	w := ws.busy[d] // only this goroutine changes it
	if w == nil {
		return sys.AwaitWorkers(journal, int64(d))
	}
	if err := w.Wait(); errors.Is(err, unix.EINTR) {
		return err
	} else if err != nil {
		ws.stop(func(other *worker) bool { return other == w })
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.busy[d] = nil; ws.all[w.key] == w {
		w.idle.Reset(workerIdle)
	}
	return nil
}

// stopIdle ends a worker unless it is in use. Its exit can wait for a file server, so ws.mu is not held.
func (ws *workerSet) stopIdle(w *worker) {
	ws.mu.Lock()
	idle := ws.all[w.key] == w && ws.busy[w.key.direction] != w
	if idle {
		delete(ws.all, w.key)
	}
	if ws.mu.Unlock(); idle {
		w.Close()
	}
}

// stop ends the workers that match. It calls match with ws.mu held.
func (ws *workerSet) stop(match func(*worker) bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for key, w := range ws.all {
		if match(w) {
			w.idle.Stop()
			w.Close()
			delete(ws.all, key)
		}
	}
}

// StopWorkers ends all workers, including those of previous daemons, and prevents new ones.
func (c *Caller) StopWorkers() {
	if !c.retain() {
		return
	}
	defer c.release()
	c.workers.mu.Lock()
	c.workers.closed = true
	c.workers.mu.Unlock()
	c.workers.stop(func(*worker) bool { return true })
	for d := range directions {
		_ = sys.KillWorkers(c.memory, int64(d)) // otherwise they exit after their calls
	}
}

// Release must be called before a stream is closed, because a worker may have it open.
func (c *Caller) Release(f *os.File) {
	_ = sys.Control(f, func(fd int) error {
		c.workers.stop(func(w *worker) bool { return w.key.fd == fd })
		return nil
	})
}

// delegate makes a transfer byWorker, or byCall if no process can be created. After EINTR, it may still be running.
func (c *Caller) delegate(d direction, fd int, b []byte, offset int64) (int, error) {
	w := c.workers.acquire(workerKey{d, fd}, c.memory)
	if w == nil {
		return c.call(d, fd, b, false, offset)
	}
	receipt, nr := &c.head.receipts[d], uintptr(unix.SYS_READ)
	if d == writing {
		nr = unix.SYS_WRITE
	}
	receipt.Reset()
	c.update(func(s *callerState) { s.transfers[d] = transfer{method: byWorker, size: len(b), offset: offset} })
	w.Begin(nr, b, 0, receipt)
	return c.awaitWorker(d, fd)
}

// delegated reports whether a transfer byWorker has not been completed.
func (c *Caller) delegated(d direction) bool { return c.state().transfers[d].method == byWorker }

// awaitWorker completes a transfer byWorker. It fails with EINTR if that is still running or was never made. fd is
// needed only for writing.
func (c *Caller) awaitWorker(d direction, fd int) (int, error) {
	err := c.workers.wait(d, c.memory)
	if errors.Is(err, unix.EINTR) {
		return 0, err
	}
	ret, lost := c.head.receipts[d].Result()
	t := c.state().transfers[d]
	if t.discard { // its frame was skipped after a crash, because the terminal had been hung up
		ret, lost = sys.NotMade, false
	}
	if err != nil || lost && (d != writing || !undo(d, fd, t.offset)) {
		c.update(func(s *callerState) { s.transfers[d].method, s.Busy = idle, 1 })
		return 0, ErrUnknown
	}
	n := int(max(ret, 0))
	c.update(func(s *callerState) { s.complete(d, n, ret == 0) })
	if ret == sys.NotMade {
		return 0, unix.EINTR
	} else if ret < 0 {
		return 0, unix.Errno(-ret)
	}
	return n, nil
}
