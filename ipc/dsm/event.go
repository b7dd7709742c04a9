package dsm

import (
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// eventLog keeps the userfaultfd message that is being handled for the next iod, because the kernel delivers an event
// only once. Any read can return a fork event with the child's userfaultfd. If that closed with the daemon, the child
// would take absent pages for zeros. So nothing is read without a rescuer.
type eventLog struct {
	file    *os.File
	mem     []byte // the mapped file
	rescuer *sys.Rescuer
	store   func(socket *os.File) error // keeps the rescuer's socket for the next iod
}

// The layout of an eventLog's file.
const (
	offMapping = 0  // the inode of the userfaultfd that is read
	offEvent   = 32 // struct uffd_msg
	offChild   = offEvent + 8
	eventEnd   = offEvent + 32
)

// rescueTime limits the wait for the rescuer of a killed daemon.
const rescueTime = 5 * time.Second

var errLostEvent = errors.New("iod and its rescuer were killed while a process forked")

func openEventLog(path string, store func(*os.File) error) (l *eventLog, err error) {
	l = &eventLog{store: store}
	if l.mem, err = sys.MapKept(path, pageSize); err == nil {
		l.file, err = os.Open(path)
	}
	return l, err
}

// read reads the next message of a mapping, if there is one. done must follow. If no rescuer can be started, the
// message stays in the kernel and its process waits.
func (l *eventLog) read(m *mapping) (e sys.UserfaultMessage, err error) {
	if l.rescuer == nil || l.rescuer.Exited() {
		l.stopRescuer()
		if l.rescuer, err = sys.ForkRescuer(l.file, offChild); err != nil {
			return e, err
		}
		if err := l.store(l.rescuer.Socket); err != nil {
			l.stopRescuer()
			return e, err
		}
	}
	sys.StoreKept(l.mem[offMapping:], int64(m.inode))
	_, _ = unix.Read(int(m.uffd), l.mem[offEvent:eventEnd]) // after an error there is no event
	return l.event(), nil
}

func (l *eventLog) stopRescuer() {
	if l.rescuer != nil {
		l.rescuer.Close()
		l.rescuer = nil
	}
}

func (l *eventLog) event() (e sys.UserfaultMessage) {
	_, _ = binary.Decode(l.mem[offEvent:], binary.NativeEndian, &e) // it fits
	return e
}

// done forgets the message.
func (l *eventLog) done() {
	sys.StoreKept(l.mem[offEvent:], 0)
	sys.StoreKept(l.mem[offChild:], -1)
}

// replay handles the previous daemon's last event again. socket is that of its rescuer, or nil.
func (l *eventLog) replay(left heritage, socket *os.File) {
	for _, r := range left {
		if m := r.mappings.mappingOf(uint64(sys.LoadKept(l.mem[offMapping:]))); m != nil &&
			!m.replay(l.event(), socket) {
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
func (m *mapping) replay(e sys.UserfaultMessage, socket *os.File) bool {
	if e.Event == sys.EventFork {
		child, err := sys.Rescued(socket, rescueTime)
		if err != nil {
			return false
		}
		defer func() { _ = child.Close() }()
		fd, err := unix.FcntlInt(child.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return false
		}
		if inode, _ := sys.Inode(fd); m.o.mappingOf(inode) != nil {
			return unix.Close(fd) == nil
		}
		e.Args[0] = uint64(fd)
	}
	m.event(e)
	return true
}
