package sys

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// The descriptors of the holder program.
const holderSocket, holderMemory, holderFile, holderUffd = 0, 1, 2, 3

// A Holder is like HoldMemory, but the read is made by a tiny process that outlives this one. This process's parent
// reaps it.
type Holder struct {
	socket, pidfd int
	uffd          *os.File
}

// StartHolder starts that process with the given arguments. The caller must call either Hold or Close.
func StartHolder(argv ...string) (*Holder, error) {
	program, err := MemoryFile("ssi-holder", unix.MFD_EXEC, holderProgram())
	if err != nil {
		return nil, err
	}
	defer func() { _ = program.Close() }()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	h := &Holder{socket: ends[0]}
	_, h.pidfd, err = Start(&Program{File: fmt.Sprint("/proc/self/fd/", holderFile), Argv: argv, Sibling: true,
		Files: []int{holderSocket: ends[1], holderMemory: ends[1], holderFile: int(program.Fd())}})
	if _ = unix.Close(ends[1]); err != nil {
		_ = unix.Close(h.socket)
		return nil, fmt.Errorf("start the memory holder: %w", err)
	}
	uffd, err := receiveFD(h.socket, 0)
	if err != nil {
		h.Close()
		return nil, fmt.Errorf("the memory holder has no userfaultfd: %w", err)
	}
	h.uffd = os.NewFile(uintptr(uffd), "userfaultfd")
	return h, nil
}

// Hold keeps the memory of a proc_pid_mem(5) that has a page at an address, and takes over the file's offset. The
// process exits, and frees the memory, when all duplicates of the returned userfaultfd are closed.
func (h *Holder) Hold(memory *os.File, at uint64) (uffd *os.File, err error) {
	defer h.Close()
	if _, err := memory.Seek(int64(at), io.SeekStart); err != nil {
		return nil, err
	}
	err = Control(memory, func(fd int) error {
		return unix.Sendmsg(h.socket, []byte{0}, unix.UnixRights(fd), nil, unix.MSG_NOSIGNAL)
	})
	if err != nil {
		return nil, fmt.Errorf("pass the memory to its holder: %w", err)
	}
	if err := Control(h.uffd, func(fd int) error { return awaitFault(fd, h.pidfd) }); err != nil {
		return nil, err
	}
	uffd, h.uffd = h.uffd, nil
	return uffd, nil
}

// Close makes the process exit.
func (h *Holder) Close() { _, _, _ = unix.Close(h.socket), unix.Close(h.pidfd), h.uffd.Close() }

// awaitFault waits until the holder is blocked in its read.
func awaitFault(uffd, pidfd int) error {
	for {
		fds := []unix.PollFd{{Fd: int32(uffd), Events: unix.POLLIN}, {Fd: int32(pidfd), Events: unix.POLLIN}}
		switch _, err := unix.Poll(fds, -1); {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return os.NewSyscallError("poll", err)
		case fds[0].Revents != unix.POLLIN:
			return errors.New("the memory holder could not read the memory")
		default:
			return nil
		}
	}
}
