package sysv

import (
	"encoding/binary"
	"maps"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
)

// lastUsers is who of other nodes has last used the objects of this one. The kernel tells the PID of a deputy for
// all of them (GETPID, msg_lspid, msg_lrpid), which is put right by this.
type lastUsers struct {
	deputies *deputies

	mu   sync.Mutex
	pids map[object]map[int]int32 // by the number of a semaphore, or the offset in struct msqid64_ds
}

type object struct {
	kind       string
	identifier int32
}

// everyOne stands for the semaphores that have no PID of their own, after SETALL.
const everyOne = -1

// note takes note of an operation of a process that has succeeded, and puts its reply right.
func (l *lastUsers) note(o *operation, pid int32, reply *Reply) {
	set, queue := object{"sem", int32(o.args[0])}, object{"msg", int32(o.args[0])}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch number, command := int(int32(o.args[1])), int32(o.args[2]); {
	case o.nr == unix.SYS_SEMOP:
		for at := 0; at < len(o.memory); at += operationSize {
			l.of(set)[int(binary.NativeEndian.Uint16(o.memory[at:]))] = pid
		}
	case o.nr == unix.SYS_MSGSND:
		l.of(queue)[offLastSender] = pid
	case o.nr == unix.SYS_MSGRCV && o.args[4]&msgCopy == 0:
		l.of(queue)[offLastReceiver] = pid
	case o.nr == unix.SYS_MSGCTL && o.writes:
		queue.identifier = o.identifier(reply)
		for _, at := range [...]int{offLastSender, offLastReceiver} {
			told := int32(binary.NativeEndian.Uint32(reply.GetOut()[at:]))
			binary.NativeEndian.PutUint32(reply.GetOut()[at:], uint32(l.instead(queue, at, told)))
		}
	case o.nr != unix.SYS_SEMCTL:
	case command == call.SetVal:
		l.of(set)[number] = pid
	case command == call.SetAll:
		clear(l.of(set))
		l.of(set)[everyOne] = pid
	case command == call.GetPID:
		reply.Value = int64(l.instead(set, number, int32(reply.GetValue())))
	}
}

func (l *lastUsers) of(o object) map[int]int32 {
	if l.pids == nil {
		l.pids = map[object]map[int]int32{}
	}
	if l.pids[o] == nil {
		l.pids[o] = map[int]int32{}
	}
	return l.pids[o]
}

// instead is the PID that the kernel should have told. l.mu is held.
func (l *lastUsers) instead(o object, which int, told int32) int32 {
	if !l.deputies.had(told) {
		return told
	}
	if pid, ok := l.pids[o][which]; ok {
		return pid
	}
	return l.pids[o][everyOne]
}

// right is instead for others.
func (l *lastUsers) right(o object, which int, told int32) int32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.instead(o, which, told)
}

// has reports whether the kernel may be wrong about an object.
func (l *lastUsers) has(kind string, identifier int32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pids[object{kind, identifier}] != nil
}

// sweep forgets the objects that were removed.
func (l *lastUsers) sweep() {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.pids, func(o object, _ map[int]int32) bool {
		place := semaphores
		if o.kind == "msg" {
			place = queues
		}
		return layouts()[place].describe(o.identifier) == nil
	})
}
