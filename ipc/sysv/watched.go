package sysv

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// flushTime is how long a call waits for other nodes to undo what a process of this one has left.
const flushTime = 200 * time.Millisecond

// watched is the processes of this node for which other nodes have something to undo.
type watched struct {
	epoll int // of their pidfds

	mu     sync.Mutex
	undone map[int32]chan struct{} // by pidfd
}

func (w *watched) open() (err error) {
	w.undone = map[int32]chan struct{}{}
	w.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	return os.NewSyscallError("epoll_create1", err)
}

// watch serves the method Watch. The caller hangs up when it has undone all.
func (w *watched) watch(ctx context.Context, p *Process, send func(*Process) error) error {
	fd, err := unix.PidfdOpen(int(p.GetPid()), unix.PIDFD_NONBLOCK)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) { // or it is a thread
		return send(&Process{Ended: true})
	} else if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	pidfd := os.NewFile(uintptr(fd), "pidfd")
	defer func() { _ = pidfd.Close() }()
	defer w.add(fd)()
	raw, err := pidfd.SyscallConn()
	if err != nil {
		return err
	}
	if err := send(&Process{}); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = pidfd.SetReadDeadline(time.Unix(1, 0)) })()
	if err := raw.Read(func(uintptr) bool {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return n > 0
	}); err != nil {
		return err
	}
	if err = send(&Process{Ended: true}); err == nil {
		<-ctx.Done()
	}
	return err
}

func (w *watched) add(pidfd int) (remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	undone := make(chan struct{})
	w.undone[int32(pidfd)] = undone
	// Without it the undoing comes a moment later.
	_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_ADD, pidfd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(pidfd)})
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_DEL, pidfd, nil)
		delete(w.undone, int32(pidfd))
		close(undone)
	}
}

// flush returns when all is undone that processes have left which have ended by now: a parent that has waited for its
// child sees that, as it does on one machine.
func (w *watched) flush() {
	for limit := (<-chan time.Time)(nil); ; {
		var ended [1]unix.EpollEvent
		var undone chan struct{}
		w.mu.Lock()
		if len(w.undone) > 0 {
			if n, _ := unix.EpollWait(w.epoll, ended[:], 0); n > 0 {
				undone = w.undone[ended[0].Fd]
			}
		}
		if w.mu.Unlock(); undone == nil {
			return
		}
		if limit == nil {
			limit = time.After(flushTime)
		}
		select {
		case <-undone:
		case <-limit: // that node is slow: nobody else shall wait for it
			w.mu.Lock()
			defer w.mu.Unlock()
			if !closed(undone) {
				_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_DEL, int(ended[0].Fd), nil)
			}
			return
		}
	}
}
