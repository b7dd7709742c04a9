package sysv

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/sys"
	"ssi/ipc/names"
)

// kind is one of the three kinds of objects.
type kind struct {
	layout
	keys *names.Table
	turn chan struct{} // of capacity 1: who has it makes an object, and has made
	made uint32        // counts them
}

// layout is how the calls of a kind differ, on x86-64.
type layout struct {
	name     string // in /proc/sysvipc
	get, ctl int    // the numbers of its calls
	flags    int    // the argument of get that has them
	command  int    // the argument of ctl that is it; the next one is its value or pointer
	size     int    // of the structure of IPC_STAT
	// The commands that tell the highest index, and that take one.
	info, stat, statAny int32
}

func layouts() [3]layout {
	return [3]layout{
		{"sem", unix.SYS_SEMGET, unix.SYS_SEMCTL, 2, 2, 104, call.SemInfo, call.SemStat, call.SemStatAny},
		{"msg", unix.SYS_MSGGET, unix.SYS_MSGCTL, 1, 1, 120, call.MsgInfo, call.MsgStat, call.MsgStatAny},
		{"shm", unix.SYS_SHMGET, unix.SYS_SHMCTL, 2, 1, 112, call.ShmInfo, call.ShmStat, call.ShmStatAny},
	}
}

// The places of the kinds in layouts.
const (
	semaphores = iota
	queues
	segments
)

// placeOf is that of the kind which has this call to get or to control; ok is false if none has.
func placeOf(nr int) (place int, ok bool) {
	for i, l := range layouts() {
		if nr == l.get || nr == l.ctl {
			return i, true
		}
	}
	return 0, false
}

func (s *Service) kindOf(nr int) *kind {
	if nr == unix.SYS_MSGSND || nr == unix.SYS_MSGRCV {
		return s.kinds[queues]
	}
	place, _ := placeOf(nr) // semaphores for the other operations
	return s.kinds[place]
}

func newKinds(tables *names.Service) (kinds [3]*kind) {
	for i, l := range layouts() {
		// From anywhere: identifiers of this node's last boot may be around.
		k := &kind{layout: l, turn: make(chan struct{}, 1), made: rand.Uint32()}
		inherited := l.nextID()
		k.keys = tables.Table(l.name, names.Source{
			Moves: true,
			Local: func(name string) ([]byte, bool) {
				if len(name) != len(keyName(0)) {
					return nil, false
				}
				identifier, ok := l.find(int32(binary.BigEndian.Uint32([]byte(name))))
				return nil, ok && call.Home(identifier) != 0
			},
			List: func() ([]string, error) {
				if inherited >= 0 && l.nextID() == inherited {
					return nil, errors.New("a call that the previous daemon has continued may still create a key")
				}
				return l.sharedKeys()
			}})
		kinds[i] = k
	}
	return kinds
}

func (l layout) nextIDPath() string { return "/proc/sys/kernel/" + l.name + "_next_id" }

// nextID returns the identifier that was chosen for the next object, or -1.
func (l layout) nextID() int64 {
	text, err := os.ReadFile(l.nextIDPath())
	if err != nil {
		return -1
	}
	return column(text, 0)
}

// sharedKeys returns the names of the keys in this kernel whose objects have a home node.
func (l layout) sharedKeys() (keys []string, _ error) {
	text, err := os.ReadFile("/proc/sysvipc/" + l.name)
	for line := range bytes.Lines(text) {
		if key := int32(column(line, 0)); key != unix.IPC_PRIVATE && call.Home(int32(column(line, columnID))) != 0 {
			keys = append(keys, keyName(key))
		}
	}
	return keys, err
}

func keyName(key int32) string { return string(binary.BigEndian.AppendUint32(nil, uint32(key))) }

// find is the identifier of a key in this kernel.
func (l layout) find(key int32) (identifier int32, ok bool) {
	if key == unix.IPC_PRIVATE {
		return 0, false
	}
	value := system(l.get, [6]uint64{uint64(key)}, 0, nil)
	return int32(value), value >= 0
}

// control makes a call of the kind's ctl as this process. memory, if any, is what its pointer points to.
func (l layout) control(identifier, command int32, memory []byte) int64 {
	args := [6]uint64{uint64(identifier)}
	args[l.command] = uint64(command)
	return system(l.ctl, args, l.command+1, memory)
}

// describe is the structure of IPC_STAT, or nil if there is no such object.
func (l layout) describe(identifier int32) []byte {
	b := make([]byte, l.size)
	if l.control(identifier, unix.IPC_STAT, b) < 0 {
		return nil
	}
	return b
}

// Offsets in struct semid64_ds and msqid64_ds.
const offSemCount, offLastSender, offLastReceiver = 80, 96, 100

// system makes a system call on this thread; the result is an error number if it is below 0. If there is memory,
// argument pointer points to it.
func system(nr int, args [6]uint64, pointer int, memory []byte) int64 {
	c := sys.Call{Nr: uintptr(nr), Args: args}
	if len(memory) > 0 {
		c.Mem = []sys.Memory{{Arg: pointer, Data: memory}}
	}
	if sys.Make(&c) != nil {
		return -int64(unix.EINVAL)
	}
	return c.Ret
}
