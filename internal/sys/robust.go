package sys

import (
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/unix"
)

// RobustList is the head of a thread's list of robust futexes; see get_robust_list(2).
type RobustList struct {
	Holds   bool   // the list is not empty
	Pending uint64 // the address of the futex that the thread is locking or unlocking, or 0
}

// RobustListOf reads the list of a thread. It reports false if the thread has none, or is a 32-bit program.
func RobustListOf(tid int) (RobustList, bool) {
	var at, size uint64
	_, _, e := unix.Syscall(unix.SYS_GET_ROBUST_LIST, uintptr(tid), uintptr(unsafe.Pointer(&at)),
		uintptr(unsafe.Pointer(&size)))
	var head [24]byte // struct robust_list_head
	if e != 0 || ReadMemory(tid, at, head[:]) != len(head) {
		return RobustList{}, false
	}
	list := RobustList{Holds: binary.NativeEndian.Uint64(head[:]) != at}
	if pending := binary.NativeEndian.Uint64(head[16:]); pending != 0 {
		list.Pending = pending + binary.NativeEndian.Uint64(head[8:])
	}
	return list, true
}

// AcquiresRobust reports whether a thread is locking the robust futex at an address.
func AcquiresRobust(tid int, address uint64) bool {
	list, _ := RobustListOf(tid)
	return list.Pending == address
}
