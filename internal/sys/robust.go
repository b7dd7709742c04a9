package sys

import (
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/unix"
)

// AcquiresRobust reports whether a thread is locking the robust futex at an address: list_op_pending in
// get_robust_list(2).
func AcquiresRobust(tid int, address uint64) bool {
	var at, size uint64
	_, _, e := unix.Syscall(unix.SYS_GET_ROBUST_LIST, uintptr(tid), uintptr(unsafe.Pointer(&at)),
		uintptr(unsafe.Pointer(&size)))
	var head [24]byte // struct robust_list_head
	if e != 0 || ReadMemory(tid, at, head[:]) != len(head) {
		return false
	}
	offset, pending := binary.NativeEndian.Uint64(head[8:]), binary.NativeEndian.Uint64(head[16:])
	return pending != 0 && pending+offset == address
}
