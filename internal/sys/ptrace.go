package sys

import (
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Ptrace makes a request of ptrace(2) whose addr is a number and whose data points to bytes, as many as the request
// takes; without any it is NULL.
func Ptrace(request, tid, addr int, data []byte) (int, error) {
	r, _, e := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(tid), uintptr(addr),
		uintptr(unsafe.Pointer(unsafe.SliceData(data))), 0, 0)
	if e != 0 {
		return 0, e
	}
	return int(r), nil
}

// RegisterSet is PTRACE_GETREGSET or PTRACE_SETREGSET for a kind of registers (NT_ of elf.h). It returns how many
// bytes of b count.
func RegisterSet(request, tid, kind int, b []byte) (int, error) {
	v := unix.Iovec{Base: unsafe.SliceData(b), Len: uint64(len(b))}
	if _, _, e := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(tid), uintptr(kind),
		uintptr(unsafe.Pointer(&v)), 0, 0); e != 0 {
		return 0, e
	}
	return int(v.Len), nil
}

// PendingSignals is the siginfo_t of the signals that wait for a traced thread, or for its process, in their order:
// PTRACE_PEEKSIGINFO.
func PendingSignals(tid int, ofProcess bool) (all [][]byte, err error) {
	args := struct {
		skip         uint64
		flags, count uint32
	}{count: 32}
	if ofProcess {
		args.flags = unix.PTRACE_PEEKSIGINFO_SHARED
	}
	for ; ; args.skip = uint64(len(all)) {
		b := make([]byte, args.count*SiginfoSize)
		n, _, e := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_PEEKSIGINFO, uintptr(tid),
			uintptr(unsafe.Pointer(&args)), uintptr(unsafe.Pointer(&b[0])), 0, 0)
		if e != 0 {
			return nil, e
		}
		if n == 0 {
			return all, nil
		}
		all = slices.AppendSeq(all, slices.Chunk(b[:n*SiginfoSize], SiginfoSize))
	}
}
