package devshm

import (
	"context"
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
)

// sleepTime limits the wait for the sender of a request to block. A thread that only started readahead never does.
const sleepTime = time.Second

// argument returns an argument of the system call that the sender of the request is blocked in. positions gives the
// index of the argument by system call number; ok is false for any other call.
func (q request) argument(positions map[int]int) (value uint64, ok bool) {
	q.Detach()
	ctx, cancel := context.WithTimeout(q.ctx, sleepTime)
	defer cancel()
	value, ok, _ = argumentOf(ctx, int(q.PID), positions) // a thread that keeps running is in no such call
	return value, ok
}

// argumentOf is argument for any thread. It fails if ctx ends before the thread blocks.
func argumentOf(ctx context.Context, tid int, positions map[int]int) (value uint64, ok bool, _ error) {
	for range retry.Until(ctx, 20*time.Microsecond, 10*time.Millisecond) {
		call, _ := proc.ReadSyscall(tid) // a thread that has exited is in no call
		if call.Running {
			// The request has often preempted its sender. A timer of the runtime would take a millisecond.
			_ = unix.Nanosleep(&unix.Timespec{Nsec: 1}, nil)
			call, _ = proc.ReadSyscall(tid)
		}
		if call.Running {
			continue
		}
		if i, is := positions[call.Nr]; is {
			return call.Args[i], true, nil
		}
		return 0, false, nil
	}
	return 0, false, context.Cause(ctx)
}

// nodeAt returns the node ID of the regular file of this mount that a link of /proc leads to. It causes no request.
func (s *Server) nodeAt(link string) (node uint64, ok bool) {
	fd, err := unix.Open(link, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, false
	}
	defer func() { _ = unix.Close(fd) }()
	var st unix.Statx_t
	if unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st) != nil ||
		unix.Mkdev(st.Dev_major, st.Dev_minor) != s.device || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return 0, false
	}
	h, _, err := unix.NameToHandleAt(fd, "", unix.AT_EMPTY_PATH) // fuse_encode_fh in fs/fuse/inode.c
	if err != nil || h.Size() < 8 {
		return 0, false
	}
	return uint64(binary.NativeEndian.Uint32(h.Bytes()))<<32 | uint64(binary.NativeEndian.Uint32(h.Bytes()[4:])), true
}
