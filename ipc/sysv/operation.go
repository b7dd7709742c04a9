package sysv

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
)

// semUndo is SEM_UNDO, and offFlags the offset of sem_flg in struct sembuf.
const semUndo, offFlags = 0x1000, 4

var errRequest = errors.New("not a System V IPC call")

// operation is a call of another node, made ready for this kernel. No argument of it is a pointer of the caller's.
type operation struct {
	nr      int
	args    [6]uint64
	pointer int    // the argument that points to memory; without any it is null. 0: there is none
	memory  []byte // what the call reads, or room for what it writes
	writes  bool
	changes bool // it must not be made twice
	waits   bool // it may
	undo    bool // it has SEM_UNDO
}

// newOperation checks a request.
func newOperation(r *Request) (*operation, error) {
	o := &operation{nr: int(r.GetNr()), memory: r.GetIn()}
	if copy(o.args[:], r.GetArgs()) != len(o.args)-1 {
		return nil, errRequest
	}
	size := 0 // that the kernel reads
	switch place, ok := placeOf(o.nr); {
	case ok && o.nr == layouts()[place].get:
		if o.args[layouts()[place].flags] &^= unix.IPC_CREAT; int32(o.args[0]) == unix.IPC_PRIVATE {
			return nil, errRequest
		}
	case ok:
		size = o.control(layouts()[place])
	case o.nr == unix.SYS_MSGSND:
		o.pointer, o.changes, o.waits = 1, true, o.args[3]&unix.IPC_NOWAIT == 0
		size = typeSize + int(min(o.args[2], maxMessage+1))
	case o.nr == unix.SYS_MSGRCV:
		o.pointer, o.changes, o.waits, o.writes = 1, true, o.args[4]&unix.IPC_NOWAIT == 0, true
		if int64(o.args[2]) >= 0 { // else the kernel refuses it
			o.args[2] = longest(o.args[2])
			size = typeSize + int(o.args[2])
		}
	case o.nr == unix.SYS_SEMOP || o.nr == unix.SYS_SEMTIMEDOP:
		o.nr, o.pointer, o.changes = unix.SYS_SEMOP, 1, true // the caller's node has the time
		size = int(uint32(o.args[2])) * operationSize
		for one := range slices.Chunk(o.memory[:len(o.memory)/operationSize*operationSize], operationSize) {
			flags := binary.NativeEndian.Uint16(one[offFlags:])
			o.waits, o.undo = o.waits || flags&unix.IPC_NOWAIT == 0, o.undo || flags&semUndo != 0
		}
	default:
		return nil, errRequest
	}
	if o.pointer != 0 {
		o.args[o.pointer] = 0
	}
	if o.writes {
		o.memory = make([]byte, size)
	} else if len(o.memory) != size || size > typeSize+maxMessage {
		o.memory = nil
	}
	return o, nil
}

// control prepares a call of ctl, and returns the size of its memory.
func (o *operation) control(l layout) (size int) {
	command, sem := int32(o.args[l.command]), o.nr == unix.SYS_SEMCTL
	o.pointer = l.command + 1
	switch {
	case command == unix.IPC_STAT || command == l.stat || command == l.statAny:
		o.writes, size = true, l.size
	case command == unix.IPC_SET:
		o.changes, size = true, l.size
	case sem && (command == call.GetAll || command == call.SetAll):
		o.writes, o.changes = command == call.GetAll, command == call.SetAll
		size = 2 * countOf(l.describe(int32(o.args[0])))
	case sem && command == call.SetVal:
		o.pointer, o.changes = 0, true
	default:
		o.changes = command == unix.IPC_RMID
	}
	return size
}

// longest is the room for a message that a caller with so much needs.
func longest(room uint64) uint64 {
	const small = 64 << 10
	if room <= small {
		return room
	}
	text, _ := os.ReadFile("/proc/sys/kernel/msgmax")
	most, _ := strconv.ParseUint(string(bytes.TrimSpace(text)), 10, 31)
	return min(room, max(most, small), maxMessage)
}

// attempt returns the arguments and memory for one execution. Unless wait is set, a call that would block fails with
// busy instead.
func (o *operation) attempt(wait bool) (args [6]uint64, memory []byte, busy unix.Errno) {
	args, memory, busy = o.args, o.memory, unix.EAGAIN
	switch {
	case wait || !o.waits:
		busy = 0
	case o.nr == unix.SYS_MSGSND:
		args[3] |= unix.IPC_NOWAIT
	case o.nr == unix.SYS_MSGRCV:
		args[4], busy = args[4]|unix.IPC_NOWAIT, unix.ENOMSG
		if o.args[4]&msgCopy != 0 { // that needs IPC_NOWAIT of the caller's
			args[4] = o.args[4]
		}
	default:
		memory = bytes.Clone(memory)
		for at := offFlags; at < len(memory); at += operationSize {
			binary.NativeEndian.PutUint16(memory[at:], binary.NativeEndian.Uint16(memory[at:])|unix.IPC_NOWAIT)
		}
	}
	return args, memory, busy
}

// msgCopy is MSG_COPY of msgrcv(2).
const msgCopy = 0o40000
