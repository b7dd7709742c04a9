package rexec

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/retry"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// Bounds of a waker's polling interval, which doubles each time.
const (
	wakeMinDelay = 2 * time.Millisecond
	wakeMaxDelay = time.Second
)

// waker continues a caller that stopped with its command, when another process continues or kills the command. A
// stopped caller cannot notice that itself.
type waker struct {
	pid   int
	pidfd *os.File // nil: the caller is not known by a PID here

	mu       sync.Mutex
	idle     chan struct{} // closed when run returns; nil while it does not run
	unacked  int           // number of unacknowledged KindContinued frames
	exitSent bool          // the command's result was sent
	changed  chan struct{} // signaled when unacked decreases; capacity 1
	closed   chan struct{}
	wg       sync.WaitGroup

	unreadable chan struct{}   // closed when no more frames come from the caller
	failed     <-chan struct{} // closed when the relay must end
}

// newWaker makes a waker for the caller of call.
func newWaker(call *api.Call, failed <-chan struct{}) *waker {
	w := &waker{pid: int(call.Peer.PID), changed: make(chan struct{}, 1), closed: make(chan struct{}),
		unreadable: make(chan struct{}), failed: failed}
	if w.pid == 0 {
		return w
	}
	if fd, err := call.PeerPidfd(); err == nil { // fails only if the caller is gone
		w.pidfd = os.NewFile(uintptr(fd), "caller")
	}
	return w
}

// beforeSend is called for each frame to the caller, before the caller can answer it.
func (w *waker) beforeSend(k protocol.Kind) {
	if k == protocol.KindStopped {
		w.awaitIdle()
	}
	if w.pidfd == nil || k != protocol.KindContinued && k != protocol.KindExit && k != protocol.KindError {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if k == protocol.KindContinued {
		w.unacked++
	} else {
		w.exitSent = true
	}
	if w.idle == nil {
		w.idle = make(chan struct{})
		w.wg.Go(w.run)
	}
}

// awaitIdle delays the report of a stop until the caller has acknowledged the end of the previous one. Otherwise run
// could end the new stop, and the caller would continue the command.
func (w *waker) awaitIdle() {
	w.mu.Lock()
	idle := w.idle
	w.mu.Unlock()
	if idle != nil {
		select {
		case <-idle:
		case <-w.unreadable:
		case <-w.failed:
		}
	}
}

// received is called for each frame from the caller.
func (w *waker) received(k protocol.Kind) {
	if k != protocol.KindAwake {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unacked = max(0, w.unacked-1)
	poll.Wake(w.changed)
}

// done reports whether the caller has acknowledged everything, and if so marks run as finished. A caller acknowledges
// an exit by closing the connection.
func (w *waker) done() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.unacked > 0 || w.exitSent {
		return false
	}
	close(w.idle)
	w.idle = nil
	return true
}

// run continues the caller until it answers.
func (w *waker) run() {
	t := time.NewTimer(wakeMinDelay)
	defer t.Stop()
	for pause := wakeMinDelay; !w.done(); pause = retry.Next(pause, wakeMaxDelay) {
		select {
		case <-w.changed:
			continue
		case <-w.closed:
			return
		case <-t.C:
			t.Reset(pause)
		}
		if protocol.IsStopped(int32(w.pid)) {
			_ = unix.PidfdSendSignal(int(w.pidfd.Fd()), unix.SIGCONT, nil, 0)
		}
	}
}

// exitsWithin reports whether the caller is known and exits within limit. Its files are closed shortly before it
// exits.
func (w *waker) exitsWithin(limit time.Duration) bool {
	if w.pidfd == nil {
		return false
	}
	p := []unix.PollFd{{Fd: int32(w.pidfd.Fd()), Events: unix.POLLIN}}
	for end := time.Now().Add(limit); ; {
		n, err := unix.Poll(p, int(max(0, time.Until(end).Milliseconds())))
		if err != unix.EINTR {
			return err == nil && n == 1
		}
	}
}

// close ends the waker: the caller has closed the connection.
func (w *waker) close() {
	close(w.closed)
	w.wg.Wait()
	if w.pidfd != nil {
		_ = w.pidfd.Close()
	}
}
