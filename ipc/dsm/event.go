package dsm

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"reflect"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
)

// eventLog keeps the userfaultfd message that is being handled for the next iod, because the kernel delivers an event
// only once. A fork event comes with the child's userfaultfd. If that closed with the daemon, the child would take
// absent pages for zeros. So a helper process reads events, and queues the descriptor on a socket that PID 1 stores.
type eventLog struct {
	file   *os.File
	mem    []byte   // the mapped file
	lock   int64    // the byte of the file that is locked until this daemon and its helper have exited
	parked *os.File // receives the descriptor
	sender *os.File
}

// The layout of an eventLog's file.
const (
	offMapping = 0  // the inode of the userfaultfd that is read
	offLock    = 8  // eventLog.lock if a helper reads it, else 0
	offSent    = 16 // the result of the helper's last call
	offEvent   = 32 // struct uffd_msg
	offChild   = offEvent + 8
	offControl = 64  // struct cmsghdr
	offHeader  = 128 // struct msghdr
)

// helperTime limits the wait for the helper of a killed daemon.
const helperTime = 5 * time.Second

var errLostEvent = errors.New("iod was killed while a process forked")

func openEventLog(path string) (l *eventLog, err error) {
	l = &eventLog{lock: sys.Monotonic()}
	if l.mem, err = sys.MapKept(path, pageSize); err != nil {
		return nil, err
	}
	if l.file, err = os.OpenFile(path, os.O_RDWR, 0); err != nil {
		return nil, err
	}
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	l.parked, l.sender = os.NewFile(uintptr(ends[0]), "events"), os.NewFile(uintptr(ends[1]), "events")
	return l, l.lockByte(l.lock)
}

func (l *eventLog) lockByte(at int64) error {
	return unix.FcntlFlock(l.file.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: at, Len: 1})
}

// read reads the next message of a mapping, if there is one. done must follow. If no helper can be started, an event
// stays in the kernel and its process waits.
func (l *eventLog) read(m *mapping) (e sys.UserfaultMessage, err error) {
	sys.StoreKept(l.mem[offMapping:], int64(m.inode))
	if m.uffd.State() != nil {
		err = l.readInHelper(int(m.uffd))
	} else { // no event is pending, and a lost fault is repeated
		_, _ = unix.Read(int(m.uffd), l.mem[offEvent:offControl])
	}
	return l.event(), err
}

// readInHelper reads a message, if there is one. For any but a fork, the helper sends an arbitrary descriptor
// or fails to send.
func (l *eventLog) readInHelper(uffd int) error {
	base := uint64(reflect.ValueOf(l.mem).Pointer())
	size := copy(l.mem[offControl:], unix.UnixRights(0))
	_, _ = binary.Encode(l.mem[offHeader:], binary.NativeEndian, [7]uint64{4: base + offControl, uint64(size)})
	sys.StoreKept(l.mem[offSent:], sys.NotMade)
	sys.StoreKept(l.mem[offLock:], l.lock)
	return sys.Deputize(sys.Identity{Self: true}, []sys.Call{
		{Nr: unix.SYS_READ, Args: [6]uint64{uint64(uffd), base + offEvent, offControl - offEvent}},
		{Nr: unix.SYS_PREAD64,
			Args: [6]uint64{uint64(l.file.Fd()), base + offControl + unix.SizeofCmsghdr, 4, offChild}},
		{Nr: unix.SYS_SENDMSG, Args: [6]uint64{uint64(l.sender.Fd()), base + offHeader, unix.MSG_DONTWAIT},
			Kept: l.mem[offSent:]},
	})
}

func (l *eventLog) event() (e sys.UserfaultMessage) {
	_, _ = binary.Decode(l.mem[offEvent:], binary.NativeEndian, &e) // it fits
	return e
}

// done forgets the message.
func (l *eventLog) done() {
	sys.StoreKept(l.mem[offEvent:], 0)
	if sys.LoadKept(l.mem[offLock:]) != 0 {
		sys.StoreKept(l.mem[offLock:], 0)
		_, _, _ = unix.Recvfrom(int(l.parked.Fd()), nil, unix.MSG_DONTWAIT) // closes the descriptor, if any
	}
}

// awaitHelper reports whether the previous daemon has no helper left that could read a message.
func (l *eventLog) awaitHelper() bool {
	ctx, cancel := context.WithTimeout(context.Background(), helperTime)
	defer cancel()
	lock := sys.LoadKept(l.mem[offLock:])
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		if lock == 0 || sys.LoadKept(l.mem[offSent:]) != sys.NotMade || l.lockByte(lock) == nil {
			return true
		}
	}
	return false
}

// replay handles the previous daemon's last event again. parked is that daemon's socket, or nil.
func (l *eventLog) replay(left heritage, parked *os.File) {
	for _, r := range left {
		if m := r.mappings.mappingOf(uint64(sys.LoadKept(l.mem[offMapping:]))); m != nil &&
			(!l.awaitHelper() || !m.replay(l.event(), parked)) {
			r.damage = errLostEvent
		}
	}
}

func (o *Object) mappingOf(inode uint64) *mapping {
	if i := slices.IndexFunc(o.mappings, func(m *mapping) bool { return m.inode == inode }); i >= 0 {
		return o.mappings[i]
	}
	return nil
}

// replay handles an event that may have been handled before, and reports whether that was possible.
func (m *mapping) replay(e sys.UserfaultMessage, parked *os.File) bool {
	if e.Event == sys.EventFork {
		control := make([]byte, unix.CmsgSpace(4))
		_, n, _, _, _ := unix.Recvmsg(int(parked.Fd()), nil, control,
			unix.MSG_PEEK|unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
		fds, _ := sys.Rights(control[:max(n, 0)])
		if len(fds) == 0 {
			return false
		}
		if inode, _ := sys.Inode(fds[0]); m.o.mappingOf(inode) != nil {
			return unix.Close(fds[0]) == nil
		}
		e.Args[0] = uint64(fds[0])
	}
	m.event(e)
	return true
}
