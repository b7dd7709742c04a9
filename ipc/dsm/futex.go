package dsm

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

// FUTEX_WAKE reaches the waiters of its own kernel only. But a program wakes those of a word because it has changed
// that, and before another node can, this one has dropped the page. So after a drop the waiters are looked up, and the
// page is fetched for them to read: if the word is not what they wait on, they are woken. If it is, they sleep on, and
// the copy makes sure that this node hears of the next write.
//
// To wake them at each drop would not do: FUTEX_WAIT takes its page to write, so the waiters of two nodes would wake
// each other for ever.
const (
	// The pause between two looks doubles while they wake nobody, which spares a page that is busy for other reasons.
	minLook, maxLook = 50 * time.Microsecond, 4 * time.Millisecond
	// A thread that is just going to sleep is missed: looks go on after the last drop, ever more seldom.
	firstRelook, lastRelook = time.Millisecond, 2 * time.Second
	// Looking takes no more than one part in lookShare of a processor, and so does the census.
	lookShare = 5
)

// sleeper is a thread in FUTEX_WAIT.
type sleeper struct {
	tid   int
	at    uint64
	value uint32
}

// doubt has the futexes looked at.
func (o *Object) doubt() {
	o.drops++
	kick(o.s.doubts)
}

// watchFutexes looks until the service ends.
func (s *Service) watchFutexes() {
	var users census
	pause, relook := minLook, firstRelook
	again := time.NewTimer(relook)
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.doubts:
			relook = firstRelook
		case <-again.C:
			relook = min(2*relook, lastRelook)
		}
		var objects []*Object
		var drops []int
		s.mu.Lock()
		for o := range s.all {
			if len(o.mappings) > 0 {
				objects, drops = append(objects, o), append(drops, o.drops)
			} else {
				o.looked = o.drops
			}
		}
		if pause = min(2*pause, maxLook); s.woken {
			pause, s.woken = minLook, false
		}
		forked := s.forked
		s.unlock()
		if len(objects) == 0 {
			continue
		}
		users.update(objects, forked)
		began := time.Now()
		for _, pid := range users.pids {
			for _, w := range sleepersOf(pid) {
				s.look(objects, w)
			}
		}
		s.mu.Lock()
		for i, o := range objects {
			o.looked = drops[i]
		}
		s.unlock()
		rest := max(pause, min(lookShare*time.Since(began), lastRelook/10))
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(rest))), nil) // a timer would take a millisecond
		again.Reset(relook)
	}
}

// census is the processes that have any of some objects mapped.
type census struct {
	pids  []int
	taken time.Time
	cost  time.Duration
}

// update takes it anew after a fork. Nothing tells which process the child is, or when it appears: so it is taken
// again, each time after twice as long.
func (c *census) update(objects []*Object, forked time.Time) {
	if time.Since(c.taken) < max(lookShare*c.cost, c.taken.Sub(forked)) {
		return
	}
	files := map[sys.FileID]bool{}
	for _, o := range objects {
		files[o.own.FileID], files[o.seen] = true, true
	}
	c.taken = time.Now()
	c.pids = slices.DeleteFunc(others(), func(pid int) bool {
		for m := range Mappings(pid, 0) {
			if files[m.File] {
				return false
			}
		}
		return true
	})
	c.cost = min(time.Since(c.taken), lastRelook/10)
}

// sleepersOf is the threads of a process that wait for a futex that is not private.
func sleepersOf(pid int) (found []sleeper) {
	tids, _ := proc.Numbers(fmt.Sprintf("/proc/%d/task", pid)) // it has ended
	for _, tid := range tids {
		text, _ := proc.File(tid, "syscall")
		if w, is := parseSleeper(string(text)); is {
			w.tid = tid
			found = append(found, w)
		}
	}
	return found
}

// parseSleeper reads proc_pid_syscall(5). A wait with a time limit that was interrupted goes on as restart_syscall(2),
// with the same registers.
func parseSleeper(text string) (w sleeper, is bool) {
	const wait, waitBitset, realTime = 0, 9, 256 // FUTEX_WAIT, FUTEX_WAIT_BITSET, FUTEX_CLOCK_REALTIME
	var words [4]uint64
	fields := strings.Fields(text)
	if len(fields) < len(words) {
		return w, false
	}
	for i := range words {
		words[i], _ = strconv.ParseUint(fields[i], 0, 64) // "-1" is no call
	}
	op := uint32(words[2]) &^ realTime
	return sleeper{at: words[1], value: uint32(words[3])}, words[1]%4 == 0 && (op == wait || op == waitBitset) &&
		(words[0] == unix.SYS_FUTEX || words[0] == unix.SYS_RESTART_SYSCALL)
}

// look wakes a sleeper if its word is of one of the objects and has changed, or is lost.
func (s *Service) look(objects []*Object, w sleeper) {
	m, ok := mappingAt(w.tid, w.at)
	for _, o := range objects {
		if !ok || m.File != o.own.FileID && m.File != o.seen {
			continue
		}
		s.mu.Lock()
		o.compare(m.Offset+w.at-m.Start, w.value)
		s.unlock()
	}
}

// compare wakes the waiters of the word at an offset unless it has a value.
func (o *Object) compare(offset uint64, value uint32) {
	p := coherence.Page(offset / pageSize)
	check := func(ok bool) {
		word := make([]byte, 4)
		if _, _ = unix.Pread(o.fd, word, int64(offset)); !ok || binary.NativeEndian.Uint32(word) != value {
			_ = sys.WakeFutex(o.fd, offset) // else they are found again
			o.s.woken = true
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
