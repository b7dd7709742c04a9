package ics

import (
	"errors"
	"net"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/spin"
)

const (
	// nearTime is how long, in milliseconds, a reader waits in the kernel.
	nearTime = 1
	// pollTime is how long it may poll before that: about the time of a short call.
	pollTime = 150 * time.Microsecond
)

// direct is the TCP connection below one for calls. Go's poller wakes two threads for each message, which takes longer
// than a short call does. So who reads waits in the kernel first, one reader of the transport at a time; the poller is
// told only after nearTime, by an epoll(7) between it and the socket.
type direct struct {
	net.Conn // closed; it has the addresses
	socket   *os.File
	raw      syscall.RawConn // of socket, which does not block
	far      *os.File        // the epoll(7)
	farRaw   syscall.RawConn
	near     *atomic.Bool // somebody waits in the kernel
	more     bool         // the last read was not all
	polled   bool         // the poller has woken the reader, whose thread was the poller's
	yields   bool         // then it has another thread poll before it waits in the kernel
	deadline atomic.Int64 // of writes, in ns since 1970; 0: none

	spinner    spin.Spinner // belongs to the reader
	beforeWait func()       // if set, Read calls it before it waits by the poller; belongs to the reader
}

// newDirect takes the place of tcp, and closes it. tcp is as it was if there is no room for two more descriptors.
func newDirect(tcp *net.TCPConn, near *atomic.Bool) (*direct, error) {
	d := &direct{Conn: tcp, near: near}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	if cerr := raw.Control(func(old uintptr) {
		fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0)
	}); cerr != nil || err != nil {
		return nil, errors.Join(cerr, err)
	}
	set, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err == nil {
		err = unix.EpollCtl(set, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLONESHOT})
	}
	if err == nil {
		err = unix.SetNonblock(set, true) // so that the poller takes it
	}
	if err == nil {
		err = unix.SetNonblock(fd, false) // so that it does not take this one
	}
	if err != nil {
		_, _ = unix.Close(fd), unix.Close(set)
		return nil, os.NewSyscallError("epoll", err)
	}
	d.socket, d.far = os.NewFile(uintptr(fd), "call"), os.NewFile(uintptr(set), "epoll")
	_ = tcp.Close() // the poller forgets it
	if err = unix.SetNonblock(fd, true); err == nil {
		d.raw, err = d.socket.SyscallConn()
	}
	if err == nil {
		d.farRaw, err = d.far.SyscallConn()
	}
	if err != nil { // cannot be
		return nil, errors.Join(err, d.socket.Close(), d.far.Close())
	}
	return d, nil
}

// SyscallConn is that of the socket.
func (d *direct) SyscallConn() (syscall.RawConn, error) { return d.raw, nil }

// Read is called by one goroutine at a time.
func (d *direct) Read(b []byte) (int, error) {
	for {
		var n int
		var rerr error
		err := d.raw.Read(func(fd uintptr) bool {
			if !d.more && d.near.CompareAndSwap(false, true) {
				if d.yields && d.polled {
					d.polled = false
					runtime.Gosched()
				}
				if !d.spinner.Readable(int(fd), pollTime) {
					_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, nearTime) // the read tells
				}
				d.near.Store(false)
			}
			n, rerr = ignoreEINTR(func() (int, error) { return syscall.Read(int(fd), b) })
			return true
		})
		d.more = n == len(b)
		switch {
		case err != nil:
			return 0, net.ErrClosed
		case errors.Is(rerr, syscall.EAGAIN):
			err = d.wait()
		case rerr != nil:
			err = &net.OpError{Op: "read", Net: "tcp", Addr: d.RemoteAddr(), Err: rerr}
		case n == 0 && len(b) > 0:
			err = errCut
		default:
			return n, nil
		}
		if err != nil {
			return 0, err
		}
		d.more, d.polled = true, true // it is there
	}
}

// wait waits by the poller until there is something to read.
func (d *direct) wait() error {
	if d.beforeWait != nil {
		d.beforeWait()
	}
	armed := false
	var err error
	closed := d.raw.Control(func(fd uintptr) {
		err = d.farRaw.Read(func(set uintptr) bool {
			if !armed {
				armed = true
				if err := unix.EpollCtl(int(set), unix.EPOLL_CTL_MOD, int(fd),
					&unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLONESHOT}); err != nil {
					return true // the next read tells why
				}
			}
			n, err := unix.EpollWait(int(set), make([]unix.EpollEvent, 1), 0)
			return n > 0 || err != nil && !errors.Is(err, unix.EINTR)
		})
	})
	switch {
	case closed == nil && err == nil:
		return nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		return os.ErrDeadlineExceeded // as it is: TLS goes on after it
	}
	return net.ErrClosed
}

// Write waits for the network, in the kernel.
func (d *direct) Write(b []byte) (done int, err error) {
	for done < len(b) {
		var n int
		var werr error
		if d.raw.Write(func(fd uintptr) bool {
			n, werr = ignoreEINTR(func() (int, error) { return syscall.Write(int(fd), b[done:]) })
			if errors.Is(werr, syscall.EAGAIN) {
				werr = d.room(fd)
			}
			return true
		}) != nil {
			return done, net.ErrClosed
		}
		if werr != nil {
			return done, &net.OpError{Op: "write", Net: "tcp", Addr: d.RemoteAddr(), Err: werr}
		}
		done += n
	}
	return done, nil
}

// room waits until something can be written, or the deadline.
func (d *direct) room(fd uintptr) error {
	left := -1
	if t := d.deadline.Load(); t != 0 {
		left = int(max(0, time.Until(time.Unix(0, t)).Milliseconds()))
	}
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, left)
	switch {
	case errors.Is(err, unix.EINTR):
		return nil
	case n == 0 && err == nil:
		return os.ErrDeadlineExceeded
	}
	return err
}

// Close wakes who waits in the kernel, too.
func (d *direct) Close() error {
	_ = d.raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_RDWR) }) // it may have ended
	return errors.Join(d.far.Close(), d.socket.Close())
}

func (d *direct) SetReadDeadline(t time.Time) error { return d.far.SetReadDeadline(t) }

// SetWriteDeadline is for the writes after it.
func (d *direct) SetWriteDeadline(t time.Time) error {
	if t.IsZero() {
		d.deadline.Store(0)
	} else {
		d.deadline.Store(t.UnixNano())
	}
	return nil
}

func (d *direct) SetDeadline(t time.Time) error {
	return errors.Join(d.SetReadDeadline(t), d.SetWriteDeadline(t))
}
