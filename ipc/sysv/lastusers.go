package sysv

import (
	"encoding/binary"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
)

// lastUsers records which processes of other nodes have last used the objects of this one. The kernel reports the PID
// of a deputy for them (GETPID, msg_lspid, msg_lrpid).
//
// The file is sparse and outlives iod. It has regions of 32-bit words. The first marks the PIDs of deputies.
// Each object has one with PIDs, indexed by the number of a semaphore or the offset in struct msqid64_ds.
type lastUsers struct {
	mu   sync.Mutex
	file *os.File
	// recent has the offsets and values of some words of the file. A process that repeats a call need not store again.
	recent [64]word
}

type word struct {
	at    int64
	value int32
}

const regionSize = 1 << 30

type object struct {
	kind       string
	identifier int32
}

// region returns the offset of a set's or queue's region.
func (o object) region() int64 {
	if o.kind == "msg" {
		return (2*int64(o.identifier) + 2) * regionSize
	}
	return (2*int64(o.identifier) + 1) * regionSize
}

// kernelPID returns the last user that the kernel knows, or a negative number if the object has been removed.
func (o object) kernelPID(which int) int64 {
	if o.kind == "sem" {
		return system(unix.SYS_SEMCTL, [6]uint64{uint64(o.identifier), uint64(which), call.GetPID}, 0, nil)
	} else if b := layouts()[queues].describe(o.identifier); b != nil {
		return int64(binary.NativeEndian.Uint32(b[which:]))
	}
	return -1
}

func (l *lastUsers) load(region int64, i int) int32 {
	var word [4]byte
	_, _ = l.file.ReadAt(word[:], region+4*int64(i)) // it is zero beyond the end
	return int32(binary.NativeEndian.Uint32(word[:]))
}

func (l *lastUsers) store(region int64, i int, v int32) {
	// Only the first write to a page can fail. The PID is then 0, as for a process in another namespace.
	_, _ = l.file.WriteAt(binary.NativeEndian.AppendUint32(nil, uint32(v)), region+4*int64(i))
}

// setUser stores the last user of an object, if the kernel still reports its deputy. l.mu is held.
func (l *lastUsers) setUser(o object, which int, deputy int64, user int32) {
	w := word{o.region() + 4*int64(which), user}
	cached := &l.recent[(uint(o.identifier)+uint(which))%uint(len(l.recent))]
	if *cached != w && o.kernelPID(which) == deputy { // else a later call has replaced it
		l.store(o.region(), which, user)
		*cached = w
	}
}

func (l *lastUsers) addDeputy(pid int) { l.store(0, pid, 1) }

// note records the caller of a deputy's last call, if that has succeeded.
func (l *lastUsers) note(d *deputy, reply *Reply) {
	if !reply.GetDone() || reply.GetValue() < 0 {
		return
	}
	arg := func(i field) int32 { return int32(d.get(fieldArgs + 8*i)) }
	record := func(kind string, which int) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.setUser(object{kind, arg(0)}, which, d.get(fieldPID), int32(d.get(fieldCaller)))
	}
	switch nr := d.get(fieldNr); {
	case nr == unix.SYS_SEMOP:
		for one := range slices.Chunk(d.arena[offMemory:][:arg(2)*operationSize], operationSize) {
			record("sem", int(binary.NativeEndian.Uint16(one)))
		}
	case nr == unix.SYS_MSGSND:
		record("msg", offLastSender)
	case nr == unix.SYS_MSGRCV && arg(4)&msgCopy == 0:
		record("msg", offLastReceiver)
	case nr == unix.SYS_SEMCTL && arg(2) == call.SetVal:
		record("sem", int(arg(1)))
	case nr == unix.SYS_SEMCTL && arg(2) == call.SetAll:
		for number := range countOf(layouts()[semaphores].describe(arg(0))) {
			record("sem", number)
		}
	}
}

// correct replaces the PIDs of deputies in the reply to a successful call.
func (l *lastUsers) correct(o *operation, reply *Reply) {
	if o.nr == unix.SYS_SEMCTL && int32(o.args[2]) == call.GetPID {
		reply.Value = int64(l.right(object{"sem", int32(o.args[0])}, int(int32(o.args[1])), int32(reply.GetValue())))
	} else if o.nr == unix.SYS_MSGCTL && o.writes {
		queue := object{"msg", o.identifier(reply)}
		for _, at := range [...]int{offLastSender, offLastReceiver} {
			told := int32(binary.NativeEndian.Uint32(reply.GetOut()[at:]))
			binary.NativeEndian.PutUint32(reply.GetOut()[at:], uint32(l.right(queue, at, told)))
		}
	}
}

// right returns the PID that the kernel should have reported.
func (l *lastUsers) right(o object, which int, told int32) int32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.load(0, int(told)) == 0 {
		return told
	}
	return l.load(o.region(), which)
}

// nextRegion returns the first region at or after an offset that has data.
func (l *lastUsers) nextRegion(from int64) (region int64, found bool) {
	at, err := l.file.Seek(from, unix.SEEK_DATA)
	return at &^ (regionSize - 1), err == nil
}

// has reports whether the kernel may be wrong about an object.
func (l *lastUsers) has(kind string, identifier int32) bool {
	own := object{kind, identifier}.region()
	region, found := l.nextRegion(own)
	return kind != "shm" && identifier >= 0 && found && region == own
}

// sweep forgets the objects that were removed.
func (l *lastUsers) sweep() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.recent[:])
	for at, found := l.nextRegion(regionSize); found; at, found = l.nextRegion(at + regionSize) {
		if n := at/regionSize - 1; layouts()[n%2].describe(int32(n/2)) == nil {
			_ = unix.Fallocate(int(l.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at,
				regionSize) // only frees memory
		}
	}
}
