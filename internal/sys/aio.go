package sys

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// AIOContext is the ID of a context of io_setup(2).
type AIOContext uint64

// NewAIOContext creates one that the caller must destroy.
func NewAIOContext(capacity uint32) (id AIOContext, _ error) {
	if _, _, e := unix.Syscall(unix.SYS_IO_SETUP, uintptr(capacity), uintptr(unsafe.Pointer(&id)), 0); e != 0 {
		return 0, os.NewSyscallError("io_setup", e)
	}
	return id, nil
}

// Destroy cancels the requests of the context, and waits for those that cannot be canceled.
func (id AIOContext) Destroy() { _, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, uintptr(id), 0, 0) }
