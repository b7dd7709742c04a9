package sys

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A Rescuer keeps one descriptor from being closed if this process is killed, from the moment that the kernel creates
// the descriptor. It is a process that shares this one's memory and descriptor table. It sleeps until this process has
// exited, reads the descriptor's number from a file, sends the descriptor to Socket, and exits.
type Rescuer struct {
	// Socket is the argument for Rescued. The caller must store a duplicate outside this process.
	Socket *os.File

	fds    []int // used by the process
	job    *job
	reaped chan error

	// The arguments of the process's system calls.
	name    [16]byte
	exit    unix.PollFd
	message unix.Msghdr
	data    unix.Iovec
	rights  [unix.SizeofCmsghdr + 8]byte
	fork    cloneArgs
	forked  int64 // its result
}

// StartRescuer starts a Rescuer that reads a 32-bit descriptor number at an offset of file. The file must stay open
// until Close.
func StartRescuer(file *os.File, offset int) (*Rescuer, error) {
	return newRescuer(file, offset, false)
}

func newRescuer(file *os.File, offset int, fork bool) (*Rescuer, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	r := &Rescuer{Socket: os.NewFile(uintptr(ends[0]), "rescuer"), fds: ends[1:], reaped: make(chan error, 1)}
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err == nil {
		r.fds = append(r.fds, self)
		err = r.start(r.script(self, int(file.Fd()), offset, ends[1]), fork)
	}
	if err != nil {
		r.closeFiles()
		return nil, fmt.Errorf("start the descriptor rescuer: %w", err)
	}
	return r, nil
}

func (r *Rescuer) script(self, file, offset, socket int) []Call {
	address := func(p unsafe.Pointer) uint64 { return uint64(uintptr(p)) } // r is on the heap
	copy(r.name[:], "ssi-rescuer")
	r.exit = unix.PollFd{Fd: int32(self), Events: unix.POLLIN}
	r.data = unix.Iovec{Base: &r.name[0], Len: 1}
	copy(r.rights[:], unix.UnixRights(-1))
	r.message = unix.Msghdr{Iov: &r.data, Iovlen: 1, Control: &r.rights[0], Controllen: uint64(len(r.rights))}
	number := address(unsafe.Pointer(&r.rights[unix.CmsgLen(0)]))
	return []Call{
		ContinueOrphan(),
		{Nr: unix.SYS_PRCTL, Args: [6]uint64{unix.PR_SET_NAME, address(unsafe.Pointer(&r.name))}},
		{Nr: unix.SYS_PPOLL, Args: [6]uint64{address(unsafe.Pointer(&r.exit)), 1}},
		{Nr: unix.SYS_PREAD64, Args: [6]uint64{uint64(file), number, 4, uint64(offset)}},
		{Nr: unix.SYS_SENDMSG, Args: [6]uint64{uint64(socket), address(unsafe.Pointer(&r.message))}},
	}
}

func (r *Rescuer) start(calls []Call, fork bool) error {
	j := newJob(len(calls))
	if err := j.add(calls); err != nil {
		return err
	}
	for i := range j.ops {
		j.ops[i].must = 1
	}
	j.mask[0] = ^uint64(0)
	j.clone = cloneArgs{
		flags: unix.CLONE_VM | unix.CLONE_FILES | unix.CLONE_FS | unix.CLONE_PIDFD,
		pidfd: uint64(uintptr(unsafe.Pointer(&j.pidfd))),
	}
	if fork {
		r.addFork(j)
	}
	started := make(chan int64, 1)
	go onThisThread(func() error { // any other thread may become a tracer, which waits for all of its children
		pid := deputyClone(&j.clone, unsafe.Sizeof(j.clone), &j.ops[0], uintptr(len(j.ops)), &j.mask)
		if fork && pid > 0 {
			reap(int(pid))
			pid = cmp.Or(r.forked, -int64(unix.EINTR))
		}
		if started <- pid; pid > 0 {
			reap(int(pid))
		}
		runtime.KeepAlive(r)
		return nil
	}, r.reaped)
	if pid := <-started; pid < 0 {
		_ = <-r.reaped // pid has the error
		return os.NewSyscallError("clone3", unix.Errno(-pid))
	}
	r.job, r.fds = j, append(r.fds, int(j.pidfd))
	return nil
}

// Exited reports whether the process was killed.
func (r *Rescuer) Exited() bool { return len(r.reaped) > 0 }

// Close ends the process and waits for it.
func (r *Rescuer) Close() {
	_ = unix.PidfdSendSignal(int(r.job.pidfd), unix.SIGKILL, nil, 0) // fails only if it has exited
	_ = <-r.reaped                                                   // its function returns nil
	r.closeFiles()
}

func (r *Rescuer) closeFiles() {
	for _, fd := range r.fds {
		_ = unix.Close(fd)
	}
	_ = r.Socket.Close()
}

// Rescued waits for the Rescuer of a process that has exited, and returns the file that it sent. The file stays in
// the socket, so a later call returns it again.
func Rescued(socket *os.File, limit time.Duration) (*os.File, error) {
	raw, err := socket.SyscallConn()
	if err = cmp.Or(err, socket.SetReadDeadline(time.Now().Add(limit))); err != nil {
		return nil, err
	}
	fd := -1
	waited := raw.Read(func(socket uintptr) bool {
		fd, err = receiveFD(int(socket), unix.MSG_PEEK)
		return !errors.Is(err, unix.EAGAIN)
	})
	if err = cmp.Or(waited, err); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "rescued"), nil
}

// receiveFD receives a message with one descriptor. It returns io.EOF if the peer has closed the socket instead.
func receiveFD(socket, flags int) (int, error) {
	oob := make([]byte, unix.CmsgLen(4))
	_, n, _, _, err := unix.Recvmsg(socket, make([]byte, 1), oob, flags|unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return -1, os.NewSyscallError("recvmsg", err)
	}
	fds, err := Rights(oob[:n])
	if len(fds) == 0 {
		return -1, cmp.Or(err, io.EOF)
	}
	return fds[0], nil
}
