package served

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// workerIdle is how long an unused worker is kept, so that a quiet file needs no additional process.
const workerIdle = time.Second

// worker starts a sys.Worker on demand.
type worker struct {
	mu      sync.Mutex // held during a call
	process *sys.Worker
	idle    *time.Timer
}

func (w *worker) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopLocked()
}

func (w *worker) stopLocked() {
	if w.process != nil {
		w.idle.Stop()
		w.process.Close()
		w.process = nil
	}
}

// call makes a call for fd, and returns when r has its result. It does nothing if no process can be started.
func (w *worker) call(fd, journal int, nr uintptr, b []byte, offset int64, r *sys.Receipt) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.process == nil {
		if w.process, _ = sys.StartWorker(fd, journal, 0); w.process == nil {
			return
		}
		w.idle = time.AfterFunc(workerIdle, w.stop)
	}
	w.process.Begin(nr, b, offset, r)
	err := ignoringEINTR(w.process.Wait)
	if w.idle.Reset(workerIdle); err != nil {
		w.stopLocked()
	}
}

func ignoringEINTR(f func() error) error {
	for {
		if err := f(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// executeOnce is like question.carryOut for the current request, which is not repeatable. If an earlier server has
// executed it, that result is returned.
func (c *Conn) executeOnce(q question, fd int) ([]byte, error) {
	nr, b := uintptr(unix.SYS_WRITE), c.journal.input[questionSize:][:q.Size]
	switch {
	case q.Op == opRead:
		nr, b = unix.SYS_READ, c.journal.output[answerSize:][:q.Size]
	case q.Op == opSync:
		nr = unix.SYS_FSYNC
	case q.Offset >= 0:
		nr = unix.SYS_PWRITE64
	}
	e := c.exchange()
	if !e.executed.Load() {
		e.receipt.Reset()
		e.executed.Store(true)
	} else if ignoringEINTR(func() error { return sys.AwaitWorkers(c.file, 0) }) != nil {
		return nil, unix.EIO
	}
	unmade := func() bool { ret, lost := e.receipt.Result(); return ret == sys.NotMade && !lost }
	if unmade() {
		c.worker.call(fd, c.file, nr, b, q.Offset, &e.receipt)
	}
	if unmade() {
		_ = e.receipt.Make(&sys.Call{Nr: nr, Args: [6]uint64{uint64(fd), 0, uint64(len(b)), uint64(q.Offset)},
			Mem: []sys.Memory{{Arg: 1, Data: b, Fixed: true}}}) // the receipt shows a failure
	}
	ret, _ := e.receipt.Result()
	if ret == sys.NotMade {
		return nil, unix.EIO
	} else if ret < 0 {
		return nil, unix.Errno(-ret)
	}
	return b[:ret], nil
}
