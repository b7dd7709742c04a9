package invocation

import (
	"runtime"
	"syscall"
	"unsafe"
)

// These calls cannot be in package sys, which is initialised too late.

// Args returns a copy of os.Args, even before package os is initialised.
//
//go:linkname Args os.runtime_args
func Args() []string

// ioctl makes a request of ioctl_tty(2) that fills in a T.
func ioctl[T any](fd int, request uintptr, result *T) error {
	_, _, e := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(result)))
	return errorOf(e)
}

// securebits returns the result of PR_GET_SECUREBITS(2const), or 0 if a seccomp filter refuses the call.
func securebits() uint32 {
	bits, _, e := syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_GET_SECUREBITS, 0, 0)
	if e != 0 {
		return 0
	}
	return uint32(bits)
}

// sameDescription reports whether two descriptors refer to one open file description; see F_DUPFD_QUERY in
// include/uapi/linux/fcntl.h.
func sameDescription(a, b int) bool {
	const query = 1027
	same, _, e := syscall.RawSyscall(syscall.SYS_FCNTL, uintptr(a), query, uintptr(b))
	return e == 0 && same == 1
}

// appends reports whether a descriptor has O_APPEND.
func appends(fd int) bool {
	flags, _, e := syscall.RawSyscall(syscall.SYS_FCNTL, uintptr(fd), syscall.F_GETFL, 0)
	return e == 0 && flags&syscall.O_APPEND != 0
}

// getRandom fills b, which has at most 256 bytes; see getrandom(2).
func getRandom(b []byte) error {
	nr := uintptr(278) // include/uapi/asm-generic/unistd.h
	if runtime.GOARCH == "amd64" {
		nr = 318
	}
	_, _, e := syscall.Syscall(nr, uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)), 0)
	return errorOf(e)
}

// Pin makes this process ignore SIGMIGRATE, which its commands inherit. It calls rt_sigaction(2), because package
// os/signal leaves that signal to the runtime.
func Pin() error {
	const ignore, maskSize = 1, 8
	action := [4]uint64{ignore}
	_, _, e := syscall.RawSyscall6(syscall.SYS_RT_SIGACTION, uintptr(syscall.SIGSTKFLT),
		uintptr(unsafe.Pointer(&action)), 0, maskSize, 0, 0)
	return errorOf(e)
}

func errorOf(e syscall.Errno) error {
	if e != 0 {
		return e
	}
	return nil
}
