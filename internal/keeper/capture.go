package keeper

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"reflect"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// captureTime limits the wait for the helper process of a daemon that was killed in Capture. If the helper takes
// longer, its descriptor stays open until the record changes, but the next daemon does not get it.
const captureTime = 5 * time.Second

// Capture is like Store, but then makes a system call that returns a descriptor, and adds that to the record. A helper
// process does both, so that the daemon's death cannot close the descriptor. The caller must close the result. If the
// call fails, the record has data and fds. If the error is sys.ErrDeputyLost, the call has returned nothing.
func (r *Record) Capture(call sys.Call, data []byte, fds ...int) (int, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1, os.NewSyscallError("socketpair", err)
	}
	defer func() { _ = unix.Close(ends[1]) }()
	memory, err := sys.MemoryFile("ssi-record", 0, data)
	set := []*os.File{memory, os.NewFile(uintptr(ends[0]), "record")}
	defer CloseAll(set)
	if err = errors.Join(err, sendRights(ends[1], fds...)); err == nil {
		err = r.putMessage(message{files: set})
	}
	if err != nil {
		return -1, fmt.Errorf("store a record: %w", err)
	}
	return callAndSend(call, ends[1])
}

// callAndSend has a helper process make a call, send the resulting descriptor on a socket, and shut that down.
func callAndSend(call sys.Call, socket int) (int, error) {
	const offVector, offControl, offData = unix.SizeofMsghdr, unix.SizeofMsghdr + unix.SizeofIovec, 128
	mem, err := unix.Mmap(-1, 0, offData+1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return -1, os.NewSyscallError("mmap", err)
	}
	defer func() { _ = unix.Munmap(mem) }()
	base, size := uint64(reflect.ValueOf(mem).Pointer()), uint64(copy(mem[offControl:], unix.UnixRights(0)))
	_, _ = binary.Encode(mem, binary.NativeEndian, [7]uint64{2: base + offVector, 1, base + offControl, size})
	_, _ = binary.Encode(mem[offVector:], binary.NativeEndian, [2]uint64{base + offData, 1})
	call.Kept = mem[offControl+unix.SizeofCmsghdr:] // an error number makes sendmsg fail with EBADF
	calls := []sys.Call{call,
		{Nr: unix.SYS_SENDMSG, Args: [6]uint64{uint64(socket), base}},
		{Nr: unix.SYS_SHUTDOWN, Args: [6]uint64{uint64(socket), unix.SHUT_WR}}}
	calls[0].Ret = sys.NotMade
	if err = sys.Deputize(sys.Identity{Self: true}, calls); calls[0].Ret == sys.NotMade {
		return -1, err
	} else if e := calls[0].Errno(); e != 0 {
		return -1, e
	}
	return int(calls[0].Ret), nil
}

// awaitCapture waits until no helper process can add a descriptor to a record's queue.
func awaitCapture(queue *os.File) {
	_ = sys.Control(queue, func(fd int) error { // it is open
		kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
		for again := kind == unix.SOCK_SEQPACKET; again; {
			shut := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
			_, err := unix.Poll(shut, int(captureTime.Milliseconds()))
			again = errors.Is(err, unix.EINTR)
		}
		return nil
	})
}
