package procfs

import (
	"sync"
	"time"

	"ssi/internal/fuse"
	"ssi/internal/id"
)

// Who goes through the local processes one after the other, as ps(1), opens some files of each: for him the kernel
// keeps their names for hereTTL. It is told where they lead with the names themselves, for as many as he looks at in
// that time: that is one request for nextLocal processes. A directory is found meanwhile as well, but not by
// O_NOFOLLOW. So this ends for apartFor when somebody wants directories.
//
// What he does with the names is seen from the first ones, so the first answer has few. The kernel asks for more than
// the next names only when it was told something of those before, and that was used: it is told of one that it is a
// directory, which is right for everybody.

const (
	// hereTTL is rounded up by the kernel to whole ticks of its clock, and lasts up to one more: 8 ms at 250 Hz.
	hereTTL  = 4 * time.Millisecond
	apartFor = 10 * time.Second
	// firstLocal and nextLocal is how many local processes an answer has.
	firstLocal = 3
	nextLocal  = 16
)

// walkers is who went through local processes lately.
type walkers struct {
	mu    sync.Mutex
	apart time.Time // when somebody wanted the directory of one
	last  [16]walker
}

// walker is a thread, and the process that it looked at.
type walker struct {
	tid  uint32
	pid  id.PID
	at   time.Time
	many bool // it looked at others before
}

// ttl notes that a thread goes through the name of a process, and is how long the kernel may believe that name.
func (w *walkers) ttl(tid uint32, pid id.PID) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	now, l := time.Now(), &w.last[tid%uint32(len(w.last))]
	many := l.tid == tid && now.Sub(l.at) < again && (l.many || l.pid != pid)
	*l = walker{tid, pid, now, many}
	if !many || now.Sub(w.apart) < apartFor {
		return 0
	}
	return hereTTL
}

// goesOn reports whether a thread that reads more names goes through the processes that it has read of.
func (w *walkers) goesOn(tid uint32) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now, l := time.Now(), &w.last[tid%uint32(len(w.last))]
	if l.tid != tid || !l.many || now.Sub(l.at) >= again || now.Sub(w.apart) < apartFor {
		return false
	}
	l.at = now
	return true
}

func (w *walkers) wantDirectory() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.apart = time.Now()
}

// known is what the kernel is told of local processes together with their names.
type known int

const (
	knownNothing known = iota
	knownFirst         // that the first one is a directory
	knownLinks         // where all of them lead
)

// part is how much of a listing an answer to r is to have at most.
func (t *tree) part(r *fuse.Request, items []item) ([]item, known) {
	most, k := firstLocal, knownFirst
	switch {
	case r.Op != fuse.ReaddirPlus || r.Node != rootID:
		return items, knownNothing
	case r.IO().Offset == 0:
	case t.walkers.goesOn(r.PID):
		most, k = nextLocal, knownLinks
	default:
		return items, knownNothing
	}
	for at, i := range items {
		if split(i.node).kind != kindLocal {
			continue
		}
		if most--; most < 0 {
			return items[:at], k
		}
	}
	return items, k
}

// ahead is what a lookup of a local process would answer, or nil.
func (t *tree) ahead(pid id.PID, k *known) *fuse.Entry {
	if *k == knownNothing {
		return nil
	}
	own := t.transits.get(pid)
	if _, here := t.place(pid, own); !here || own != nil || hasMigrated(pid) {
		return nil
	}
	n, o := localPID(pid), linkTo(".local/"+pidName(pid))
	if *k == knownFirst {
		*k = knownNothing
		n = hereID(pid, 0, hereDir)
		var ok bool
		if o, ok = t.object(n); !ok {
			return nil
		}
	}
	t.told(pid, true)
	// What is believed is the name, not that the process is there: who looks at the directory itself makes the kernel
	// ask.
	o.name, o.ttl = hereTTL, 0
	return o.entry(n)
}
