package relay

import (
	"cmp"
	"errors"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// nearTime is how long a reader or writer waits in the kernel.
	nearTime = time.Millisecond
	// gatherTime is how long a reader waits for the next part of a bulk transfer before it sends what it has.
	// Each send wakes the other node, which costs more than copying the contents of a pipe.
	gatherTime = 300 * time.Microsecond
)

// file is a descriptor that goroutines wait for, one to read and one to write.
//
// Go's poller wakes two threads for each event, which takes longer than all else that a message needs. So one
// goroutine of the daemon at a time waits in the kernel first. The poller gets only an epoll(7), in which the
// descriptor is while somebody waits; so a socket that a program has, too, needs no O_NONBLOCK.
type file struct {
	fd     int
	near   *atomic.Bool // somebody waits in the kernel
	polled [2]bool      // the reader, or the writer, was woken by the poller
	used   sync.RWMutex // is read-locked while fd is

	mu     sync.Mutex
	closed atomic.Bool
	halted atomic.Bool // see interrupt
	sets   [2]*os.File // of the reader and of the writer, once they have had to wait
}

// newFile returns a closed file if fd is -1.
func (r *Relay) newFile(fd int) *file {
	f := &file{fd: fd, near: &r.near}
	f.closed.Store(fd < 0)
	return f
}

// use calls a function that does not wait for long, unless the file is closed, which it reports.
func (f *file) use(do func(fd int)) (open bool) {
	f.used.RLock()
	defer f.used.RUnlock()
	if open = !f.closed.Load(); open {
		do(f.fd)
	}
	return open
}

// attempt is use for a function that fails with EAGAIN if it has to wait. After close the error is os.ErrClosed.
func (f *file) attempt(try func(fd int) error) (again bool, err error) {
	if f.halted.Load() {
		return false, errHalted
	} else if !f.use(func(fd int) { err = try(fd) }) {
		return false, os.ErrClosed
	}
	return errors.Is(err, unix.EAGAIN), err
}

// read attempts until it does not have to wait for something to read.
func (f *file) read(try func(fd int) error) error {
	return f.transfer(0, unix.POLLIN, try)
}

// transfer attempts until it does not have to wait for an event. who is 0 for the reader and 1 for the writer.
func (f *file) transfer(who int, event int16, try func(fd int) error) error {
	again, err := f.attempt(try)
	if again && !f.near.Load() {
		if f.polled[who] { // this thread was the poller's, which needs another one
			f.polled[who] = false
			runtime.Gosched()
		}
		ready := false
		if f.use(func(fd int) { ready = f.ready(fd, event, nearTime) }); ready {
			again, err = f.attempt(try)
		}
	}
	if again {
		f.polled[who] = true
		return f.await(who, uint32(event), try)
	}
	return err
}

// ready waits in the kernel for an event, unless another goroutine does. It reports whether there is one.
func (f *file) ready(fd int, event int16, limit time.Duration) bool {
	if !f.near.CompareAndSwap(false, true) {
		return false
	}
	defer f.near.Store(false)
	timeout := unix.NsecToTimespec(limit.Nanoseconds())
	n, _ := unix.Ppoll([]unix.PollFd{{Fd: int32(fd), Events: event}}, &timeout, nil) // the caller then waits otherwise
	return n > 0
}

// watch is read for who waits only for a hang-up or an error.
func (f *file) watch(try func(fd int) error) error { return f.await(0, 0, try) }

// write is read for the writer.
func (f *file) write(try func(fd int) error) error { return f.transfer(1, unix.POLLOUT, try) }

// await attempts after each event.
func (f *file) await(who int, events uint32, try func(fd int) error) error {
	set, err := f.set(who)
	if err != nil {
		return err
	}
	raw, _ := set.SyscallConn() // its calls tell if it is closed
	added := false
	if raw.Read(func(set uintptr) bool {
		if !added {
			added = true
			_, err = f.attempt(func(fd int) error {
				return unix.EpollCtl(int(set), unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: events | unix.EPOLLET})
			})
			return err != nil
		}
		_, _ = unix.EpollWait(int(set), make([]unix.EpollEvent, 1), 0) // so that the next event is one
		var again bool
		if again, err = f.attempt(try); !again {
			f.use(func(fd int) { _ = unix.EpollCtl(int(set), unix.EPOLL_CTL_DEL, fd, nil) })
		}
		return !again
	}) == nil {
		return err
	} else if f.halted.Load() {
		return errHalted
	}
	return os.ErrClosed
}

func (f *file) set(who int) (*os.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.halted.Load() {
		return nil, errHalted
	} else if f.closed.Load() {
		return nil, os.ErrClosed
	} else if f.sets[who] != nil {
		return f.sets[who], nil
	}
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err = cmp.Or(err, unix.SetNonblock(fd, true)); err != nil {
		return nil, err
	}
	f.sets[who] = os.NewFile(uintptr(fd), "epoll")
	return f.sets[who], nil
}

// interrupt makes reads, writes and watches fail with errHalted, and leaves the descriptor open.
func (f *file) interrupt() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.halted.Store(true)
	_, _ = f.sets[0].Close(), f.sets[1].Close()
}

// release returns the descriptor of an interrupted file that is no longer used, or -1 if it is closed.
func (f *file) release() int {
	if f.closed.Swap(true) {
		return -1
	}
	return f.fd
}

// close wakes all who wait, and returns when the descriptor is closed.
func (f *file) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed.Swap(true) {
		return
	}
	_, _ = f.sets[0].Close(), f.sets[1].Close()
	f.used.Lock()
	defer f.used.Unlock()
	_ = unix.Close(f.fd)
}
