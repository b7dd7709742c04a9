package relay

import (
	"cmp"
	"errors"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// file is a descriptor that goroutines wait for. Go's poller takes only those with O_NONBLOCK, and a socket that a
// program has, too, must keep its flags: so for each direction of one that blocks the poller gets an epoll(7).
type file struct {
	fd      int
	polled  []*os.File
	in, out syscall.RawConn
	once    sync.Once
}

// newFile takes the descriptor, whatever the error is.
func newFile(fd int, shared bool) (*file, error) {
	f := &file{fd: fd}
	if !shared {
		err := unix.SetNonblock(fd, true)
		f.polled = []*os.File{os.NewFile(uintptr(fd), "end")}
		f.in, _ = f.polled[0].SyscallConn() // it is open
		if f.out = f.in; err != nil {
			f.close()
		}
		return f, err
	}
	var errs [2]error
	f.in, errs[0] = f.watch(unix.EPOLLIN | unix.EPOLLRDHUP)
	f.out, errs[1] = f.watch(unix.EPOLLOUT)
	err := cmp.Or(errs[:]...)
	if err != nil {
		f.close()
	}
	return f, err
}

func (f *file) watch(events uint32) (syscall.RawConn, error) {
	set, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	err = cmp.Or(unix.SetNonblock(set, true),
		unix.EpollCtl(set, unix.EPOLL_CTL_ADD, f.fd, &unix.EpollEvent{Events: events | unix.EPOLLET}))
	polled := os.NewFile(uintptr(set), "epoll")
	f.polled = append(f.polled, polled)
	raw, _ := polled.SyscallConn() // it is open
	return raw, err
}

// read calls try, and again after each event for readers while it fails with EAGAIN. After close the error is
// os.ErrClosed.
func (f *file) read(try func(fd int) error) error { return f.await(f.in.Read, try) }

// write is read for writers.
func (f *file) write(try func(fd int) error) error {
	if f.out != f.in {
		return f.await(f.out.Read, try)
	}
	return f.await(f.out.Write, try)
}

func (f *file) await(poll func(func(uintptr) bool) error, try func(fd int) error) (err error) {
	if poll(func(polled uintptr) bool {
		if int(polled) != f.fd {
			_, _ = unix.EpollWait(int(polled), make([]unix.EpollEvent, 1), 0) // so that the next event is one
		}
		err = try(f.fd)
		return !errors.Is(err, unix.EAGAIN)
	}) != nil {
		return os.ErrClosed
	}
	return err
}

// use calls a function that does not wait, unless the file is closed.
func (f *file) use(do func(fd int)) { _ = f.in.Control(func(uintptr) { do(f.fd) }) }

// close wakes all who wait, and returns when the descriptor is closed.
func (f *file) close() {
	f.once.Do(func() {
		for _, p := range f.polled {
			_ = p.Close()
		}
		if f.in == nil || f.in != f.out {
			_ = unix.Close(f.fd)
		}
	})
}
