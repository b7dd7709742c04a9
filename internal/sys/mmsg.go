package sys

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Mmsg is a struct mmsghdr for one message. The kernel stores the result of a transfer in it, so an Mmsg in shared
// memory (see Overlay) has that result even if the process is killed in the call.
type Mmsg struct {
	header [unix.SizeofMsghdr / 8]uint64
	Len    int32 // bytes transferred; a failed call leaves it unchanged
	_      int32
}

// Send is like Sendmsg.
func (m *Mmsg) Send(fd int, data, control, to []byte, flags int) error {
	return m.transfer(unix.SYS_SENDMMSG, fd, data, control, to, flags)
}

// Receive is like recvmsg(2).
func (m *Mmsg) Receive(fd int, data, control, from []byte, flags int) error {
	return m.transfer(unix.SYS_RECVMMSG, fd, data, control, from, flags)
}

// Received returns the sizes of the control data and of the address, and the flags, after a successful Receive.
func (m *Mmsg) Received() (control, from, flags int) {
	h := (*unix.Msghdr)(unsafe.Pointer(m))
	return int(h.Controllen), int(h.Namelen), int(h.Flags)
}

func (m *Mmsg) transfer(nr uintptr, fd int, data, control, name []byte, flags int) error {
	piece := &unix.Iovec{Base: unsafe.SliceData(data)}
	piece.SetLen(len(data))
	clear(m.header[:]) // the garbage collector's write barrier must not see stale pointers
	h := (*unix.Msghdr)(unsafe.Pointer(m))
	h.Name, h.Namelen, h.Iov, h.Iovlen = unsafe.SliceData(name), uint32(len(name)), piece, 1
	h.Control = unsafe.SliceData(control)
	h.SetControllen(len(control))
	_, _, e := unix.Syscall6(nr, uintptr(fd), uintptr(unsafe.Pointer(m)), 1, uintptr(flags), 0, 0)
	runtime.KeepAlive(piece)
	runtime.KeepAlive(control)
	runtime.KeepAlive(name)
	if e != 0 {
		return e
	}
	return nil
}
