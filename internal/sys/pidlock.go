package sys

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// AwaitPIDAllocations returns when the PID allocations that are in progress have ended. The caller needs
// CAP_CHECKPOINT_RESTORE; without it, the function does nothing.
//
// It asks for a thread with the caller's own PID. alloc_pid in kernel/pid.c refuses that while it holds pidmap_lock.
func AwaitPIDAllocations() {
	var pinned runtime.Pinner
	defer pinned.Unpin()
	own := new(int32(unix.Getpid()))
	pinned.Pin(own)
	args := cloneArgs{flags: unix.CLONE_VM | unix.CLONE_FS | unix.CLONE_FILES | unix.CLONE_SIGHAND | unix.CLONE_THREAD,
		setTID: uint64(uintptr(unsafe.Pointer(own))), setTIDSize: 1}
	_, _, _ = unix.Syscall(unix.SYS_CLONE3, uintptr(unsafe.Pointer(&args)), unsafe.Sizeof(args), 0)
}
