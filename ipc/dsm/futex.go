package dsm

import (
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/futex"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

// Futexes, as package futex says. The right to read a word is a copy of its page.

// doubt has the futexes looked at.
func (o *Object) doubt() {
	o.drops++
	o.s.futexes.Doubt()
}

// lookForWaiters wakes those whose words have changed, or are lost, and reports whether there can be any.
func (s *Service) lookForWaiters() bool {
	drops, files := map[*Object]int{}, map[sys.FileID]bool{}
	s.mu.Lock()
	for o := range s.all {
		if len(o.mappings) > 0 {
			drops[o], files[o.own.FileID], files[o.seen] = o.drops, true, true
		} else {
			o.looked = o.drops
		}
	}
	forked := s.forked
	s.unlock()
	if len(drops) == 0 {
		return false
	}
	waiters := s.futexes.Waiters(files, forked)
	s.mu.Lock()
	defer s.unlock()
	mutexes := map[contended]futex.Waiter{}
	for o, looked := range drops {
		for _, w := range waiters {
			if w.File == o.own.FileID || w.File == o.seen {
				o.compare(w.Offset, w.Value)
				if futex.Owner(w.Value) != 0 {
					// The object must not become native while the owner may be dead.
					mutexes[contended{o, w.Offset, w.Value}], o.contended = w, time.Now()
				}
			}
		}
		o.looked = looked
	}
	s.checkOwners(mutexes)
	return true
}

// compare wakes the waiters of the word at an offset unless it has a value.
func (o *Object) compare(offset uint64, value uint32) {
	p := coherence.Page(offset / pageSize)
	check := func(ok bool) {
		word := make([]byte, 4)
		if _, err := unix.Pread(o.fd, word, int64(offset)); !ok || err != nil ||
			binary.NativeEndian.Uint32(word) != value {
			_ = sys.WakeFutex(o.fd, offset) // else they are found again
			o.s.futexes.Woke()
		}
	}
	switch {
	case len(o.mappings) == 0:
	case o.party == nil || o.party.Access(p) != coherence.None:
		check(o.party != nil)
	case len(o.waiting[p]) < maxWaiters:
		o.want(p, coherence.Read, check)
	}
}

// maxWaiters bounds what looks add to those of a page that does not come.
const maxWaiters = 4096
