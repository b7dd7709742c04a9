package sys

import (
	"errors"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ErrNoAccept means that AcceptInto could not run its deputy. Connections may still be waiting.
var ErrNoAccept = errors.New("cannot run the process that accepts a connection")

// AcceptInto accepts a connection from a non-blocking listener, and sends it through a Unix socket with one byte of
// data. A deputy makes both calls, so the connection is not lost if this process is killed.
func AcceptInto(listener, socket int) error {
	runtime.LockOSThread() // else this thread might become a tracer, which waits for all of its children
	defer runtime.UnlockOSThread()
	rights := unix.UnixRights(-1)
	message := &unix.Msghdr{Iov: &unix.Iovec{Base: new(byte), Len: 1}, Iovlen: 1, Control: &rights[0],
		Controllen: uint64(len(rights))}
	calls := []Call{
		ContinueOrphan(),
		{Nr: unix.SYS_ACCEPT4, Args: [6]uint64{uint64(listener), 0, 0, unix.SOCK_CLOEXEC},
			Kept: rights[unix.CmsgLen(0):]}, // the upper half of the result is padding
		{Nr: unix.SYS_SENDMSG, Args: [6]uint64{uint64(socket), uint64(uintptr(unsafe.Pointer(message)))}},
	}
	var pinner runtime.Pinner // also keeps the message off the stack
	pinner.Pin(message)
	defer pinner.Unpin()
	calls[1].Ret = NotMade
	err := Deputize(Identity{Self: true}, calls)
	if calls[1].Ret == NotMade {
		return errors.Join(ErrNoAccept, err)
	} else if calls[1].Ret >= 0 {
		_ = unix.Close(int(calls[1].Ret))
	}
	for i := range calls {
		if e := calls[i].Errno(); e != 0 {
			return e
		}
	}
	return err
}
