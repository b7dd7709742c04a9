package sysv

import (
	"context"
	"encoding/binary"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/lazy"
	"ssi/internal/rate"
	"ssi/internal/sys"
)

const (
	ledgerSlots = 1 << 14
	// keptTime is longer than a node asks for an answer (iod.Host.Call).
	keptTime = 2 * time.Minute
	// A slot is a callKey, of which the node is in the highest byte, and the value of the call.
	slotSize, nodeShift = 16, 56
	// Each slot has messageRoom bytes in the sparse file of messages: a header with the callKey and the length, and
	// what msgrcv(2) has returned. The slot itself keeps EIO, because older versions do not read that file.
	messageRoom, headerSize = 2 * maxMessage, 16
)

var errVoid = errno.New(errno.Stale, "", 0, "the attempt was abandoned")

// callKey names a call, and threadKey who has made it.
type (
	callKey struct {
		node id.Node
		seq  uint64
	}
	threadKey struct {
		node id.Node
		tid  int32
	}
)

func (k callKey) id() uint64 { return uint64(k.node)<<nodeShift | k.seq }

func keyOf(n uint64) callKey { return callKey{id.Node(n >> nodeShift), n & (1<<nodeShift - 1)} }

// ledger knows what came of the calls that change something. A call is forgotten when its thread makes the next one,
// or after keptTime. What was begun, and its value, is in a file, too, for the next role.
type ledger struct {
	replies  journal.Replies
	messages *os.File

	mu      sync.Mutex
	free    []int
	users   rate.Shares
	entries map[callKey]*entry
	latest  map[threadKey]callKey
	evicted map[id.Node]eviction
}

// eviction is a node's highest call whose reply was dropped for lack of room, and may not have been delivered.
type eviction struct {
	life context.Context
	seq  uint64
}

type entry struct {
	life    context.Context // of its node; nil: any
	slot    int
	user    uint32
	at      time.Time
	reply   *Reply             // nil: it is not done
	void    uint64             // attempts up to this one were given up: they may still be on their way
	running context.CancelFunc // nil: no attempt is
	over    chan struct{}      // closed at the end of that
}

func openLedger(path string, messages *os.File) (*ledger, error) {
	file, err := sys.MapKept(path, ledgerSlots*slotSize)
	if err != nil {
		return nil, err
	}
	l := &ledger{replies: journal.Replies{Mem: file, SlotSize: slotSize, ResultAt: 8}, messages: messages,
		entries: map[callKey]*entry{}, latest: map[threadKey]callKey{}, evicted: map[id.Node]eviction{}}
	for i, slot := range l.replies.All() {
		if slot.ID() == 0 {
			l.free = append(l.free, i)
		} else {
			l.entries[keyOf(slot.ID())] = &entry{slot: i, at: time.Now(), reply: l.load(i), user: noUser}
			l.users.Add(noUser)
		}
	}
	return l, nil
}

// load returns the reply that the previous iod has stored in a slot.
func (l *ledger) load(i int) *Reply {
	slot, at, header := l.replies.Slot(i), int64(i)*messageRoom, make([]byte, headerSize)
	if _, err := l.messages.ReadAt(header, at); err == nil && binary.NativeEndian.Uint64(header) == slot.ID() {
		out := make([]byte, min(binary.NativeEndian.Uint64(header[8:]), messageRoom))
		if _, err := l.messages.ReadAt(out, at+headerSize); err == nil {
			return &Reply{Done: true, Value: int64(len(out) - typeSize), Out: out}
		}
	}
	return &Reply{Done: true, Value: slot.Result()}
}

// bind ties the previous iod's entries to the lives of their nodes, which reuse the numbers of calls after a reboot.
func (l *ledger) bind(life func(id.Node) context.Context) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.entries {
		if e.life == nil {
			e.life = life(key.node)
		}
	}
}

// claim records that a running attempt is about to reach the kernel.
func (l *ledger) claim(key callKey) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.replies.Slot(l.entries[key].slot).Claim(key.id(), -int64(unix.EIO))
}

// store records the outcome of a claimed call.
func (l *ledger) store(key callKey, reply *Reply) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch e, out := l.entries[key], reply.GetOut(); {
	case e == nil: // the previous iod died before claim, or after store
	case !reply.GetDone():
		e.reply = nil
		l.replies.Slot(e.slot).Free()
	case len(out) == 0:
		e.reply = reply
		l.replies.Slot(e.slot).SetResult(reply.GetValue())
	default:
		e.reply = reply
		at := int64(e.slot) * messageRoom
		if _, err := l.messages.WriteAt(out, at+headerSize); err == nil { // else the next iod answers EIO
			header := binary.NativeEndian.AppendUint64(nil, key.id())
			_, _ = l.messages.WriteAt(binary.NativeEndian.AppendUint64(header, uint64(len(out))), at)
		}
	}
}

// hasRoom reports whether a user may have another entry. If necessary, it forgets the user's old replies, and then
// those of users who have used up their shares.
func (l *ledger) hasRoom(user uint32) bool {
	for _, others := range []bool{false, true} {
		if !l.users.Allows(user, ledgerSlots) {
			l.expire(time.Now().Add(-time.Second), func(key callKey, e *entry) bool {
				evict := e.life != nil && e.void == 0 &&
					(e.user == user || others && !l.users.Allows(e.user, ledgerSlots))
				if evict && e.reply != nil && e.life.Err() == nil && !l.mayBeEvicted(e.life, key) {
					l.evicted[key.node] = eviction{e.life, key.seq}
				}
				return evict
			})
		}
	}
	return l.users.Allows(user, ledgerSlots)
}

// mayBeEvicted reports whether hasRoom may have dropped the reply to a call.
func (l *ledger) mayBeEvicted(life context.Context, key callKey) bool {
	last := l.evicted[key.node]
	return last.life == life && key.seq <= last.seq
}

// entry is that of a call, which it makes if there is none. l.mu is held.
func (l *ledger) entry(life context.Context, key callKey, user uint32) (*entry, error) {
	e := l.entries[key]
	if e != nil && (e.life == nil || e.life == life || e.running != nil) {
		return e, nil
	}
	l.forget(key) // it was one of an earlier boot of that node
	if !l.hasRoom(user) {
		return nil, errno.New(errno.Full, "", 0, "%d System V IPC calls are already in progress", len(l.entries))
	}
	l.users.Add(user)
	e = &entry{life: life, user: user, slot: l.free[len(l.free)-1], at: time.Now()}
	l.entries[key], l.free = e, l.free[:len(l.free)-1]
	return e, nil
}

func (l *ledger) forget(key callKey) {
	if e := l.entries[key]; e != nil {
		l.replies.Slot(e.slot).Free()
		if len(e.reply.GetOut()) > 0 {
			_ = unix.Fallocate(int(l.messages.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE,
				int64(e.slot)*messageRoom, messageRoom) // only frees memory
		}
		l.users.Remove(e.user)
		l.free = append(l.free, e.slot)
		delete(l.entries, key)
	}
}

// begin notes an attempt, which is to end with the context that it returns. end must be told its reply, if any.
func (l *ledger) begin(ctx, life context.Context, key callKey, r *Request) (_ context.Context,
	end func(*Reply), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	thread := threadKey{key.node, r.GetTid()}
	if before, ok := l.latest[thread]; ok && before != key {
		if e := l.entries[before]; e != nil && e.running == nil && e.void == 0 {
			l.forget(before)
		}
	}
	l.latest[thread] = key
	e, err := l.entry(life, key, r.GetUid())
	if err != nil {
		return nil, nil, err
	}
	if r.GetAttempt() <= e.void || e.running != nil || e.reply != nil {
		return nil, nil, errVoid
	}
	ctx, e.running = lazy.WithCancel(ctx)
	e.over = make(chan struct{})
	return ctx, func(reply *Reply) { l.end(e, reply) }, nil
}

func (l *ledger) end(e *entry, reply *Reply) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if reply.GetDone() {
		e.reply = reply
	}
	e.running()
	e.running, e.at = nil, time.Now()
	close(e.over)
}

// settle ends the attempts of a call up to one, and is its reply.
func (l *ledger) settle(ctx, life context.Context, key callKey, r *Request) (*Reply, error) {
	attempt := r.GetAttempt()
	l.mu.Lock()
	defer l.mu.Unlock()
	known := l.entries[key]
	e, err := l.entry(life, key, r.GetUid())
	if err != nil {
		return nil, errno.New(errno.Unavailable, "", 0, "%w", err) // it is asked again
	}
	if e != known && l.mayBeEvicted(life, key) {
		e.reply = unknownOutcome()
	}
	if attempt < e.void {
		return nil, errVoid
	}
	if e.void, e.at = attempt, time.Now(); e.running != nil {
		e.running()
		over := e.over
		l.mu.Unlock()
		select {
		case <-over:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		l.mu.Lock()
	}
	if e.reply == nil {
		return &Reply{}, err
	}
	return e.reply, nil
}

// sweep forgets what has ended before a time.
func (l *ledger) sweep(before time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expire(before, func(callKey, *entry) bool { return true })
}

func (l *ledger) expire(before time.Time, may func(callKey, *entry) bool) {
	for key, e := range l.entries {
		if e.running == nil && e.at.Before(before) && may(key, e) {
			l.forget(key)
		}
	}
	for thread, key := range l.latest {
		if l.entries[key] == nil {
			delete(l.latest, thread)
		}
	}
}
