package sys

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Control calls f with the descriptor of a file or a connection, which stays open and as it is meanwhile.
func Control(c syscall.Conn, f func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	if cerr := raw.Control(func(fd uintptr) { err = f(int(fd)) }); cerr != nil {
		return cerr
	}
	return err
}

// BindTo is for net.ListenConfig and net.Dialer: sockets that use one interface (SO_BINDTODEVICE, socket(7)).
func BindTo(ifname string) func(network, address string, c syscall.RawConn) error {
	return func(_, _ string, c syscall.RawConn) (err error) {
		if cerr := c.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), ifname) }); cerr != nil {
			return cerr
		}
		return err
	}
}

// Inode is the inode number of an open file; that of a pidfd names its process among all since boot (pidfs,
// Linux 6.9).
func Inode(fd int) (uint64, error) {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return st.Ino, err
}

// Events is which of these events of poll(2) a file has now, beside POLLHUP and POLLERR.
func Events(fd int, events int16) int16 {
	p := []unix.PollFd{{Fd: int32(fd), Events: events}}
	for _, err := unix.Poll(p, 0); err == unix.EINTR; _, err = unix.Poll(p, 0) {
	}
	return p[0].Revents
}

// Yield is sched_yield(2).
func Yield() { _, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0) } // it cannot fail

// Unpolled takes f, and returns a file for the same open file description that the runtime's poller does not watch.
// The poller wakes a thread for each event on a non-blocking file, even if nothing waits for it. If no descriptor is
// free, the result is f.
func Unpolled(f *os.File) *os.File {
	blocking, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		return f
	}
	unpolled := os.NewFile(uintptr(blocking), f.Name())
	if Control(f, func(fd int) error { return unix.Dup3(fd, blocking, unix.O_CLOEXEC) }) != nil {
		f, unpolled = unpolled, f
	}
	_ = f.Close()
	return unpolled
}

// Dup is another descriptor for the open file description of f.
func Dup(f *os.File) (dup *os.File, err error) {
	err = Control(f, func(fd int) error {
		if fd, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3); err == nil {
			dup = os.NewFile(uintptr(fd), f.Name())
		}
		return err
	})
	return dup, err
}

// OpenAgain makes another open file description for a descriptor.
func OpenAgain(fd, flags int) (int, error) {
	return unix.Open("/proc/self/fd/"+strconv.Itoa(fd), flags|unix.O_CLOEXEC|unix.O_NOCTTY, 0)
}

// Read is read(2), and again if a signal interrupted it.
func Read(fd int, b []byte) (n int, err error) {
	for n, err = unix.Read(fd, b); err == unix.EINTR; n, err = unix.Read(fd, b) {
	}
	return n, err
}

// Errno is the error number in err: 0 without an error, EIO without a number.
func Errno(err error) unix.Errno {
	var e unix.Errno
	switch {
	case err == nil:
		return 0
	case errors.As(err, &e) && e != 0:
		return e
	}
	return unix.EIO
}

// ReadMemory fills b from addr of a thread, and returns how much could be read.
func ReadMemory(tid int, addr uint64, b []byte) int {
	if len(b) == 0 {
		return 0
	}
	local := []unix.Iovec{{Base: &b[0]}}
	local[0].SetLen(len(b))
	n, err := unix.ProcessVMReadv(tid, local, []unix.RemoteIovec{{Base: uintptr(addr), Len: len(b)}}, 0)
	if err != nil {
		return 0
	}
	return n
}

// ReadText is the string at addr of a thread, of limit bytes at most without its end; else the error is long.
func ReadText(tid int, addr uint64, limit int, long unix.Errno) ([]byte, unix.Errno) {
	page := uint64(os.Getpagesize())
	var s []byte
	for chunk := uint64(64); len(s) <= limit; chunk = page {
		b := make([]byte, min(chunk, page-addr%page)) // the next page may not be there
		n := ReadMemory(tid, addr, b)
		if n == 0 {
			return nil, unix.EFAULT
		}
		if end := bytes.IndexByte(b[:n], 0); end >= 0 {
			s = append(s, b[:end]...)
			break
		}
		s = append(s, b[:n]...)
		addr += uint64(n)
	}
	if len(s) > limit {
		return nil, long
	}
	return s, 0
}

// SocketPair makes two connected sockets (unix.SOCK_STREAM and so on): ours, and a file to give away.
func SocketPair(kind int, name string) (ours net.Conn, theirs *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("socket pair for %s: %w", name, err)
	}
	file, theirs := os.NewFile(uintptr(fds[0]), name), os.NewFile(uintptr(fds[1]), name)
	ours, err = net.FileConn(file) // a duplicate
	if err = errors.Join(err, file.Close()); err != nil {
		_ = theirs.Close()
		return nil, nil, fmt.Errorf("socket pair for %s: %w", name, err)
	}
	return ours, theirs, nil
}

// Rights is the descriptors that came with a message: cmsg(3).
func Rights(oob []byte) (fds []int, err error) {
	messages, err := unix.ParseSocketControlMessage(oob)
	for i := range messages {
		if some, err := unix.ParseUnixRights(&messages[i]); err == nil { // else it is of another kind
			fds = append(fds, some...)
		}
	}
	return fds, err
}

// InMounts calls f on a thread in the mount namespace of a process.
func InMounts(pid int, f func() error) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	defer func() { _ = ns.Close() }()
	return OnThread(func() error {
		if err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS)); err != nil {
			return err
		}
		return f()
	})
}

// Kinds of the owner of a file: F_OWNER_TID and F_OWNER_PID. The third is a process group.
const (
	OwnerThread = iota
	OwnerProcess
)

// Owner returns who gets the signals of a file (F_GETOWN_EX in fcntl(2)). id is 0 if nobody does.
func Owner(fd int) (kind, id int32, err error) {
	var owner struct{ kind, id int32 }
	_, _, e := unix.Syscall(unix.SYS_FCNTL, uintptr(fd), unix.F_GETOWN_EX, uintptr(unsafe.Pointer(&owner)))
	if e != 0 {
		return 0, 0, e
	}
	return owner.kind, owner.id, nil
}

// OpenPtySlave opens the slave of a pseudoterminal without using its name. It never becomes the controlling terminal.
func OpenPtySlave(master, flags int) (int, error) {
	fd, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER,
		uintptr(flags|unix.O_NOCTTY|unix.O_CLOEXEC))
	if e != 0 {
		return -1, e
	}
	defer func() { _ = unix.Close(int(fd)) }()
	// Unlike open(2), the ioctl leaves those two in the status flags of the file, where /proc shows O_CLOEXEC as a
	// flag of each descriptor (ptm_open_peer in drivers/tty/pty.c).
	return OpenAgain(int(fd), flags)
}

// CopyFile returns a copy of a descriptor of another thread.
func CopyFile(tid, fd int) (int, error) {
	thread, err := unix.PidfdOpen(tid, unix.O_EXCL) // PIDFD_THREAD
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(thread) }()
	return unix.PidfdGetfd(thread, fd, 0)
}
