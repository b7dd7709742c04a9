package sysv

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const (
	ledgerSlots = 1 << 14
	// keptTime is longer than a node asks for an answer (iod.Host.Call).
	keptTime = 2 * time.Minute
	// A slot is a callKey, of which the node is in the highest byte, and the value of the call.
	slotSize, nodeShift = 16, 56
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

// ledger knows what came of the calls that change something. A call is forgotten when its thread makes the next one,
// or after keptTime. What was begun, and its value, is in a file, too, for the next role.
type ledger struct {
	replies journal.Replies

	mu      sync.Mutex
	free    []journal.Slot
	entries map[callKey]*entry
	latest  map[threadKey]callKey
}

type entry struct {
	life    context.Context // of its node; nil: any
	slot    journal.Slot
	at      time.Time
	reply   *Reply             // nil: it is not done
	void    uint64             // attempts up to this one were given up: they may still be on their way
	running context.CancelFunc // nil: no attempt is
	over    chan struct{}      // closed at the end of that
}

func openLedger(path string) (*ledger, error) {
	file, err := sys.MapKept(path, ledgerSlots*slotSize)
	if err != nil {
		return nil, err
	}
	l := &ledger{replies: journal.Replies{Mem: file, SlotSize: slotSize, ResultAt: 8},
		entries: map[callKey]*entry{}, latest: map[threadKey]callKey{}}
	for _, slot := range l.replies.All() {
		if key := slot.ID(); key == 0 {
			l.free = append(l.free, slot)
		} else {
			l.entries[callKey{id.Node(key >> nodeShift), key & (1<<nodeShift - 1)}] = &entry{slot: slot,
				at: time.Now(), reply: &Reply{Done: true, Value: slot.Result()}}
		}
	}
	return l, nil
}

// entry is that of a call, which it makes if there is none. l.mu is held.
func (l *ledger) entry(life context.Context, key callKey) (*entry, error) {
	e := l.entries[key]
	if e != nil && (e.life == nil || e.life == life || e.running != nil) {
		return e, nil
	}
	l.forget(key) // it was one of an earlier boot of that node
	if len(l.free) == 0 {
		l.expire(time.Now().Add(-time.Second), func(e *entry) bool { return e.void == 0 })
	}
	if len(l.free) == 0 {
		return nil, errno.New(errno.Full, "", 0, "%d System V IPC calls are already in progress", ledgerSlots)
	}
	e = &entry{life: life, slot: l.free[len(l.free)-1], at: time.Now()}
	l.entries[key], l.free = e, l.free[:len(l.free)-1]
	return e, nil
}

func (l *ledger) forget(key callKey) {
	if e := l.entries[key]; e != nil {
		e.slot.Free()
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
	e, err := l.entry(life, key)
	if err != nil {
		return nil, nil, err
	}
	if r.GetAttempt() <= e.void || e.running != nil || e.reply != nil {
		return nil, nil, errVoid
	}
	ctx, e.running = context.WithCancel(ctx)
	e.over = make(chan struct{})
	e.slot.Claim(uint64(key.node)<<nodeShift|key.seq, -int64(unix.EIO))
	return ctx, func(reply *Reply) { l.end(e, reply) }, nil
}

func (l *ledger) end(e *entry, reply *Reply) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case !reply.GetDone():
		e.slot.Free()
	case len(reply.GetOut()) == 0: // else its value is of no use alone
		e.slot.SetResult(reply.GetValue())
		fallthrough
	default:
		e.reply = reply
	}
	e.running()
	e.running, e.at = nil, time.Now()
	close(e.over)
}

// settle ends the attempts of a call up to one, and is its reply.
func (l *ledger) settle(ctx, life context.Context, key callKey, attempt uint64) (*Reply, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e, err := l.entry(life, key)
	if err != nil {
		return nil, errno.New(errno.Unavailable, "", 0, "%w", err) // it is asked again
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
	l.expire(before, func(*entry) bool { return true })
}

func (l *ledger) expire(before time.Time, may func(*entry) bool) {
	for key, e := range l.entries {
		if e.running == nil && e.at.Before(before) && may(e) {
			l.forget(key)
		}
	}
	for thread, key := range l.latest {
		if l.entries[key] == nil {
			delete(l.latest, thread)
		}
	}
}
