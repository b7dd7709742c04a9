package sys

import (
	"os"

	"golang.org/x/sys/unix"
)

// LockMemory keeps the kernel from paging out this process's current mappings. It allocates nothing: a page is locked
// when it is first used. It needs CAP_IPC_LOCK.
//
// Call it periodically to cover new mappings. MCL_FUTURE would crash the Go runtime if the heap grew on a thread that
// has a user's credentials, because mmap(2) then fails with EAGAIN (mlock_future_ok in mm/mmap.c).
func LockMemory() error {
	return os.NewSyscallError("mlockall", unix.Mlockall(unix.MCL_CURRENT|unix.MCL_ONFAULT))
}
