package sys

import (
	"encoding/binary"
	"math"

	"golang.org/x/sys/unix"
)

// The kernel does not know the locks that a server of FUSE keeps, so a regular file of CFS tells them by ioctl(2).
// The result is how many there are, or E2BIG; the argument gets a CFSLock for each.
const (
	// CFSOwnLocks are those of all who have locked through this open file description.
	CFSOwnLocks = 2<<30 | CFSLocksSize<<16 | 'C'<<8 | 0xf0 // _IOR
	// CFSNodeLocks are all that this node has on the file.
	CFSNodeLocks = CFSOwnLocks + 1
	// CFSLocksSize is the size of the argument, in bytes.
	CFSLocksSize = 16000
)

// The requests by which root lets locks move with a process.
const (
	// CFSListHeld is CFSNodeLocks with a CFSHeld for each.
	CFSListHeld = CFSOwnLocks + 2
	// CFSReserve takes a CFSReservation: this open file description gets a lock beside the one that has it, or EAGAIN.
	CFSReserve = 1<<30 | cfsReservationSize<<16 | 'C'<<8 | 0xf3 // _IOW
	// CFSLetGo ends the locks of CFSOwnLocks, and reservations, before it returns. close(2) does that later.
	CFSLetGo = 'C'<<8 | 0xf4 // _IO
	// CFSSharedWrites returns 1 if another node has the file open and any node has it open for writing, else 0.
	CFSSharedWrites = 'C'<<8 | 0xfa // _IO
	// CFSGetAlias returns a name under which root can open the file in the mount's root on any node, even if it is
	// unlinked. In /dev/shm it fails with ENOLINK if this node has lost its locks on the file.
	CFSGetAlias = CFSOwnLocks + 11
	// CFSListLocked returns the inode numbers of all files of the mount on which this node has locks. One that the
	// daemon does not know is 0.
	CFSListLocked = CFSOwnLocks + 12
	// CFSNoPID is the CFSReservation.For of a lock that no process may take: PID_MAX_LIMIT.
	CFSNoPID = 1 << 22

	cfsReservationSize = 26
)

// The requests by which root lets an open file move with a process without hiding a lost write.
const (
	// CFSStartSync begins to store this node's changes to the file. It returns 1 if CFSFinishSync must follow, else 0.
	CFSStartSync = 'C'<<8 | 0xf5 // _IO
	// CFSFinishSync waits until they are on the server's disk. It returns the errno that the next fsync(2) of this
	// open file description will report, or 0.
	CFSFinishSync = 'C'<<8 | 0xf6 // _IO
	// CFSSetWriteError takes an errno, which the next fsync(2) and close(2) of this open file description report.
	// 0 selects the error, if any, that a description which is open for reading and writing has yet to report.
	CFSSetWriteError = 1<<30 | 4<<16 | 'C'<<8 | 0xf7 // _IOW
)

// CFSFlushEvents is an extended attribute that no file has. Reading it on CFS returns once this node's changes have
// reached the server, and the changes that the server has from other nodes have reached the local inotify(7) watches.
// Unlike an ioctl it needs no open file, whose opening would itself be an event.
const CFSFlushEvents = "trusted.ssi.flush_events"

// CFSSkipFlush makes the calling thread's next close(2) of this open file description do nothing: it neither waits for
// writes nor takes their error. It is for root, who has borrowed the description from another process.
const CFSSkipFlush = 'C'<<8 | 0xe1 // _IO

// CFSSupervise ties the processes that the caller starts to the locks of this open file description. They are stopped
// while the node's lease has lapsed, and killed if the locks are lost.
const CFSSupervise = 'C'<<8 | 0xe0 // _IO

// CFSHeld is a lock with whose it is.
type CFSHeld struct {
	CFSLock
	Owner uint64 // the same for the locks of one process, or of one open file description
	PID   uint32 // of who took it
	Own   bool   // it is among CFSOwnLocks
}

// CFSReservation is a lock that the process For may take, as long as it is reserved, though From has it.
type CFSReservation struct {
	CFSLock
	From, For uint32 // PIDs
}

// CFSLock is one of fcntl(2) or of flock(2).
type CFSLock struct {
	Start, End   int64 // its first and last byte; math.MaxInt64: to the end
	Write, Flock bool
}

// BelongsTo reports whether a lock of fcntl(2) belongs to an open file description, as with F_OFD_SETLK. FUSE is not
// told that, but F_OFD_GETLK for F_UNLCK finds only such locks.
func (l CFSLock) BelongsTo(fd int) (bool, error) {
	own := unix.Flock_t{Type: unix.F_UNLCK, Start: l.Start, Len: 1}
	err := unix.FcntlFlock(uintptr(fd), unix.F_OFD_GETLK, &own)
	return own.Type != unix.F_UNLCK && own.Start == l.Start && own.Len == l.Length(), err
}

// Length returns l_len of struct flock: 0 if the lock extends to the end.
func (l CFSLock) Length() int64 {
	if l.End == math.MaxInt64 {
		return 0
	}
	return l.End + 1 - l.Start
}

// FitsMode reports whether a lock can have been taken through an open file with the given flags.
func (l CFSLock) FitsMode(flags int) bool {
	mode := flags & unix.O_ACCMODE
	return l.Flock || l.Write && mode != unix.O_RDONLY || !l.Write && mode != unix.O_WRONLY
}

// CFSLocks makes the request CFSOwnLocks or CFSNodeLocks.
func CFSLocks(fd int, request uintptr) ([]CFSLock, error) { return cfsList[CFSLock](fd, request) }

// CFSHeldLocks makes the request CFSListHeld.
func CFSHeldLocks(fd int) ([]CFSHeld, error) { return cfsList[CFSHeld](fd, CFSListHeld) }

// CFSLockedFiles makes the request CFSListLocked.
func CFSLockedFiles(fd int) ([]uint64, error) { return cfsList[uint64](fd, CFSListLocked) }

// CFSAlias makes the request CFSGetAlias.
func CFSAlias(fd int) (string, error) {
	name, err := cfsList[byte](fd, CFSGetAlias)
	return string(name), err
}

func cfsList[T any](fd int, request uintptr) ([]T, error) {
	arg := make([]byte, CFSLocksSize)
	n, err := Ioctl(fd, request, arg)
	if err != nil {
		return nil, err
	}
	locks := make([]T, min(n, CFSLocksSize))
	_, err = binary.Decode(arg, binary.NativeEndian, locks)
	return locks, err
}

// CFSReserveLock makes the request CFSReserve.
func CFSReserveLock(fd int, r CFSReservation) error {
	arg, err := binary.Append(nil, binary.NativeEndian, r)
	if err == nil {
		_, err = Ioctl(fd, CFSReserve, arg)
	}
	return err
}
