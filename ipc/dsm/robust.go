package dsm

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/internal/futex"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

// The kernel marks the robust mutexes of a thread that exits, but gives up if another node has the page
// (handle_userfault in fs/userfaultfd.c). So the node of a waiter asks whether the owner still exists, and marks the
// mutex itself. See Documentation/locking/robust-futex-ABI.rst.

const (
	methodOwnerLives = "ssi.ipc.dsm.Pages/OwnerLives" // BytesValue with an ownerQuery in JSON → BoolValue
	// ownerTime is the minimum interval between two checks of the owners.
	ownerTime = time.Second
)

type ownerQuery struct {
	Key Key
	TID int
}

// contended is a futex word that has the form of a robust mutex with waiters.
type contended struct {
	o      *Object
	offset uint64
	value  uint32
}

// robust is the state of the checks.
type robust struct {
	suspects map[contended]futex.Waiter // at the last check
	checked  time.Time
	checking bool
}

// checkOwners recovers the mutexes that have had the same owner since the last check, if that is dead. s.mu is held.
func (s *Service) checkOwners(now map[contended]futex.Waiter) {
	if len(now) == 0 || s.robust.checking || time.Since(s.robust.checked) < ownerTime {
		return
	}
	before := s.robust.suspects
	s.robust = robust{suspects: now, checked: time.Now(), checking: true}
	s.start(func() {
		for c, w := range now {
			q := ownerQuery{c.o.Key, futex.Owner(c.value)}
			// One round could miss an owner that migrates from a node not yet asked to one already asked.
			if _, stuck := before[c]; stuck && sys.AcquiresRobust(w.TID, w.Address) && s.isDead(q) && s.isDead(q) {
				c.markOwnerDead()
			}
		}
		s.mu.Lock()
		defer s.unlock()
		s.robust.checking = false
	})
}

// isDead reports whether every node has answered that it does not have a thread.
func (s *Service) isDead(q ownerQuery) bool {
	text, err := json.Marshal(q)
	if err != nil || s.ownerLives(q) {
		return false
	}
	for _, n := range s.h.Others() {
		var lives wrapperspb.BoolValue
		if s.h.Call(s.ctx, n, methodOwnerLives, wrapperspb.Bytes(text), &lives) != nil || lives.GetValue() {
			return false
		}
	}
	return true
}

func (s *Service) serveOwnerLives(_ context.Context, text *wrapperspb.BytesValue) (*wrapperspb.BoolValue, error) {
	var q ownerQuery
	if err := json.Unmarshal(text.GetValue(), &q); err != nil {
		return nil, fmt.Errorf("owner of a mutex: %w", err)
	}
	return wrapperspb.Bool(s.ownerLives(q)), nil
}

// ownerLives reports whether this node may have the thread: by that ID, in a migration, or in a PID namespace.
func (s *Service) ownerLives(q ownerQuery) bool {
	if state := stateOf(q.TID); state != 0 && state != 'Z' {
		return true
	}
	o := s.Find(q.Key)
	if o == nil {
		return false
	}
	defer o.Close()
	s.mu.Lock()
	migrating := o.leases > 0
	s.unlock()
	for pid := range o.Users() {
		if futex.HasThread(pid, q.TID) {
			return true
		}
	}
	return migrating
}

// markOwnerDead does what handle_futex_death in kernel/futex/core.c would have done. After a failure the waiters
// remain, and the next check tries again.
func (c contended) markOwnerDead() {
	o, page := c.o, coherence.Page(c.offset/pageSize)
	_ = o.with(o.s.ctx, page, 0, coherence.Write, func() {
		for _, m := range o.mappings { // makes the comparison and the store atomic
			if m.protect(page) != nil {
				return
			}
		}
		word := make([]byte, 4)
		if _, err := unix.Pread(o.fd, word, int64(c.offset)); err == nil && !o.native() &&
			binary.NativeEndian.Uint32(word) == c.value {
			binary.NativeEndian.PutUint32(word, futex.Abandoned)
			_, _ = unix.Pwrite(o.fd, word, int64(c.offset))
			o.doubt()
		}
	})
}
