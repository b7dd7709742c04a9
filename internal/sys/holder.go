package sys

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// The descriptors of the holder program.
const holderSocket, holderMemory, holderFile, holderUffd = 0, 1, 2, 3

// StartHolder is like HoldMemory, but the read is made by a tiny process with the given arguments, which outlives this
// one. It exits, and frees the memory, when all duplicates of the returned userfaultfd are closed. This process's
// parent reaps it.
func StartHolder(memory *os.File, at uint64, argv ...string) (*os.File, error) {
	program, err := MemoryFile("ssi-holder", unix.MFD_EXEC, holderProgram(at))
	if err != nil {
		return nil, err
	}
	defer func() { _ = program.Close() }()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	defer func() { _ = unix.Close(ends[0]) }()
	_, pidfd, err := Start(&Program{File: fmt.Sprint("/proc/self/fd/", holderFile), Argv: argv, Sibling: true,
		Files: []int{holderSocket: ends[1], holderMemory: int(memory.Fd()), holderFile: int(program.Fd())}})
	if _ = unix.Close(ends[1]); err != nil {
		return nil, fmt.Errorf("start the memory holder: %w", err)
	}
	defer func() { _ = unix.Close(pidfd) }()
	uffd, err := receiveFD(ends[0], 0)
	if err != nil {
		return nil, fmt.Errorf("the memory holder has no userfaultfd: %w", err)
	}
	if err := awaitFault(uffd, pidfd); err != nil {
		_ = unix.Close(uffd)
		return nil, err
	}
	return os.NewFile(uintptr(uffd), "userfaultfd"), nil
}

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
