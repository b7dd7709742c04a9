package journal

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const (
	// MaxSenders is the number of slots for SetSender.
	MaxSenders = 256
	// maxHeld is the number of slots for Hold, and heldSize the distance between their data in the sparse file.
	maxHeld, heldSize = 1024, 8 << 20
)

// name is the name of a Unix socket. It is empty while it changes.
type name struct {
	size  atomic.Uint32
	bytes [unix.SizeofSockaddrUnix]byte
}

func (n *name) get() string { return string(n.bytes[:n.size.Load()]) }

func (n *name) set(s string) {
	n.size.Store(0)
	n.size.Store(uint32(copy(n.bytes[:], s)))
}

// datagrams is the state of a socket that represents a datagram socket of another node.
type datagrams struct {
	senders [MaxSenders]struct {
		name name
		who  unix.Ucred
	}
	held [maxHeld]struct {
		order atomic.Uint64 // 1 more than Inbound.Offset at its arrival; 0 if the slot is free
		size  int64
	}
}

// SetSender records who has sent from the socket with a name.
func (j *Journal) SetSender(slot int, name string, who unix.Ucred) {
	s := &j.head.datagrams.senders[slot]
	s.name.set("")
	s.who = who
	s.name.set(name)
}

// FreeSender returns an unused slot for SetSender, or -1.
func (j *Journal) FreeSender() int {
	for slot := range MaxSenders {
		if j.head.datagrams.senders[slot].name.size.Load() == 0 {
			return slot
		}
	}
	return -1
}

// Sender returns what SetSender has recorded. The name of an unused slot is empty.
func (j *Journal) Sender(slot int) (name string, who unix.Ucred) {
	s := &j.head.datagrams.senders[slot]
	return s.name.get(), s.who
}

// Held is a reply that waits until its receiver has room.
type Held struct {
	Slot   int
	Record []byte
}

func (j *Journal) heldAt(slot int) int64 { return j.queueAt() + int64(slot)*heldSize }

// Hold keeps a record of the current data for SendHeld. The data then counts as written.
func (j *Journal) Hold(record []byte) (slot int, _ error) {
	for slot := range maxHeld {
		if h := &j.head.datagrams.held[slot]; h.order.Load() == 0 {
			if _, err := j.file.WriteAt(record, j.heldAt(slot)); err != nil {
				return -1, fmt.Errorf("keep a reply: %w", err)
			}
			h.size = int64(len(record))
			h.order.Store(j.Inbound().Offset + 1)
			j.update(func(in *Inbound) { in.begun = true })
			return slot, nil
		}
	}
	return -1, errors.New("too many replies are waiting")
}

// SendHeld calls send, in which Send and WriteAs apply to a held reply. The slot is freed if send returns true.
func (j *Journal) SendHeld(slot int, send func() bool) (done bool) {
	j.update(func(in *Inbound) { in.held = int64(slot) + 1 })
	if done = send(); done {
		j.head.datagrams.held[slot].order.Store(0)
		j.free(int(j.heldAt(slot)), heldSize)
	}
	j.update(func(in *Inbound) { in.held = 0 })
	return done
}

// RecoverHeld returns the replies that the previous daemon did not send, in order.
func (j *Journal) RecoverHeld() (all []Held, _ error) {
	j.update(func(in *Inbound) { in.held = 0 })
	in, slots := j.Inbound(), &j.head.datagrams.held
	for slot := range maxHeld {
		if order := slots[slot].order.Load(); order > in.Offset && !in.begun { // it will arrive again
			slots[slot].order.Store(0)
		} else if order != 0 {
			h := Held{slot, make([]byte, slots[slot].size)}
			if _, err := j.file.ReadAt(h.Record, j.heldAt(slot)); err != nil {
				return nil, fmt.Errorf("read a waiting reply: %w", err)
			}
			all = append(all, h)
		}
	}
	slices.SortFunc(all, func(a, b Held) int {
		return cmp.Compare(slots[a.Slot].order.Load(), slots[b.Slot].order.Load())
	})
	return all, nil
}
