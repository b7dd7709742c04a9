package dsm

import (
	"bytes"
	"cmp"
	"errors"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

const (
	// A page stays with the thread that has waited for it for minPin, and until that has run, up to maxPin.
	minPin, maxPin = 20 * time.Microsecond, 20 * time.Millisecond
	// After leastRun faults in a row, up to maxAhead more pages are asked for.
	leastRun, maxAhead = 3, 128
)

// fault is a thread that waits for a page.
type fault struct {
	m    *mapping
	at   uint64
	page coherence.Page
	need coherence.Access
	tid  int
	runs uint64 // see runsOf; 0: not yet known
	bets bool   // it reads, and has asked for the page to write: see ask
}

// pin is a fault that was answered.
type pin struct {
	*fault
	since time.Time
}

func (s *Service) listen(fd int) error {
	return unix.EpollCtl(s.poll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)})
}

// wakeIn has serveFaults try the stalled objects again, unless it does so earlier. The timers of the runtime would
// take a millisecond.
func (s *Service) wakeIn(d time.Duration) {
	if due := time.Now().Add(d); s.due.IsZero() || due.Before(s.due) {
		s.due = due
		_ = unix.TimerfdSettime(s.timer, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil) // it is valid
	}
}

// serveFaults reads the userfaultfds until the service ends.
func (s *Service) serveFaults() {
	ready := make([]unix.EpollEvent, 64)
	for s.ctx.Err() == nil {
		n, _ := unix.EpollWait(s.poll, ready, -1) // only a signal is in its way
		for _, e := range ready[:max(n, 0)] {
			s.mu.Lock()
			f := s.read(int(e.Fd))
			s.unlock()
			if f != nil { // while its request is under way
				runs := runsOf(f.tid)
				s.mu.Lock()
				f.runs = cmp.Or(f.runs, runs)
				s.mu.Unlock()
			}
		}
	}
}

// read takes one message of a descriptor, and returns the fault if that has to wait.
func (s *Service) read(fd int) *fault {
	if fd == s.timer {
		_, _ = unix.Read(fd, s.scratch[:8])
		stalled := s.stalled
		s.stalled, s.due = map[*Object]bool{}, time.Time{}
		for o := range stalled {
			if o.party != nil {
				o.party.Retry()
			}
		}
		return nil
	}
	m := s.mappings[sys.Userfault(fd)]
	if m == nil {
		return nil
	}
	defer s.events.done()
	e, err := s.events.read(m)
	if e.Event == 0 { // without an error, a signal has ended the wait
		if err != nil {
			s.noHelper.Do(func() {
				s.h.Log.Warn("cannot start a helper process; shared memory waits for it", "op", "dsm", "err", err)
			})
			s.unlock()
			_ = retry.Pause(s.ctx, time.Millisecond) // epoll reports the descriptor again
			s.mu.Lock()
		}
		return nil
	}
	if e.Event != sys.EventFault {
		m.event(e)
		return nil
	}
	f := &fault{m: m, at: e.Args[1] &^ (pageSize - 1), need: coherence.Read, tid: int(uint32(e.Args[2]))}
	if e.Args[0]&sys.FaultWrites != 0 && !m.Private {
		f.need = coherence.Write
	}
	return f.serve()
}

// serve answers it, or asks for its page and returns it.
func (f *fault) serve() (waits *fault) {
	m, o := f.m, f.m.o
	if o.party == nil && o.failed == nil { // its process has come before Joined
		return nil
	}
	offset, ok := m.Windows.at(f.at)
	if !ok {
		if m.uffd.State() != nil { // the event that tells of this address is yet to be read
			_ = m.uffd.Wake(f.at)
			return nil
		}
		offset, ok = m.Windows.reach(f.at)
		o.complain(m.keep())
	}
	if f.page = coherence.Page(offset / pageSize); !ok || o.party == nil {
		f.refuse()
		return nil
	}
	if before := o.s.waits[f.tid]; before != nil && before.m == m && before.at == f.at {
		return nil // a signal has made it try again
	}
	f.learn()
	if o.party.Access(f.page) >= f.need {
		f.give()
	} else {
		o.s.waits[f.tid], waits = f, f
		o.want(f.page, f.ask(), f.answer)
	}
	f.readAhead()
	return waits
}

// learn notes a thread that writes to a page for which it has just waited to read it, as for a counter or a lock.
func (f *fault) learn() {
	o := f.m.o
	if pin, is := o.pins[f.page]; is && pin.tid == f.tid && pin.need < f.need && len(o.updated) < maxCounted {
		o.updated[f.page] = true
	}
}

// ask is the access to ask for. The next reader of such a page gets it to write, which saves a round trip. It is
// write-protected all the same, so that learn hears whether that was right.
func (f *fault) ask() coherence.Access {
	o := f.m.o
	if f.bets = f.need == coherence.Read && !f.m.Private && o.updated[f.page]; !f.bets {
		return f.need
	}
	delete(o.updated, f.page)
	return coherence.Write
}

// answer is its waiter.
func (f *fault) answer(ok bool) {
	o := f.m.o
	if o.s.waits[f.tid] == f {
		delete(o.s.waits, f.tid)
	}
	if offset, is := f.m.Windows.at(f.at); !is || coherence.Page(offset/pageSize) != f.page {
		_ = f.m.uffd.Wake(f.at) // something else is there by now
		return
	}
	if !ok {
		f.refuse()
		return
	}
	if f.runs == 0 {
		f.runs = runsOf(f.tid)
	}
	if o.party.Access(f.page) < f.need {
		_ = f.m.uffd.Wake(f.at) // it asks again
		return
	}
	f.give()
	o.pins[f.page] = pin{f, time.Now()}
	o.count(f)
}

// give lets the thread go on with a page that this node has.
func (f *fault) give() {
	m, writable := f.m, f.m.o.party.Access(f.page) == coherence.Write
	err := m.enter(f.at, f.page, f.bets)
	if errors.Is(err, unix.EEXIST) && (writable || m.Private) {
		err = m.uffd.Unprotect(f.at)
	}
	if errors.Is(err, unix.ENOSPC) { // as tmpfs does
		f.refuse()
	} else if err != nil {
		_ = m.uffd.Wake(f.at) // it tries again
	}
}

// enter puts a page that this node has into the page table.
func (m *mapping) enter(at uint64, p coherence.Page, protected bool) error {
	protected = protected || m.o.party.Access(p) != coherence.Write && !m.Private
	err := m.uffd.Continue(at, protected)
	if errors.Is(err, unix.EFAULT) && p < coherence.Pages(m.o.size) { // a hole
		if err = unix.Fallocate(m.o.fd, unix.FALLOC_FL_KEEP_SIZE, int64(p)*pageSize, pageSize); err == nil {
			err = m.uffd.Continue(at, protected)
		}
	}
	return err
}

// refuse gives the thread SIGBUS.
func (f *fault) refuse() {
	u := f.m.uffd
	err := u.Poison(f.at)
	if party := f.m.o.party; errors.Is(err, unix.EEXIST) && (party == nil || party.Access(f.page) == coherence.None) {
		_ = u.Unprotect(f.at) // the table remembers that a page was protected, and takes no poison there
		err = u.Poison(f.at)
	}
	if err != nil {
		_ = u.Wake(f.at)
	}
}

// readAhead asks for the next pages of a mapping that is touched in order, and enters those that are here.
func (f *fault) readAhead() {
	m, o := f.m, f.m.o
	switch {
	case f.page == m.last:
		return
	case f.page > m.last && f.page <= m.next:
		m.run++
	default:
		m.run, m.asked = 0, 0
	}
	m.last, m.next = f.page, f.page+1
	if m.run < leastRun {
		return
	}
	end := min(f.page+1+coherence.Page(min(m.run*m.run, maxAhead)), coherence.Pages(o.size))
	for p := m.next; p < end; p++ {
		at := f.at + uint64(p-f.page)*pageSize
		if offset, is := m.Windows.at(at); !is || offset != uint64(p)*pageSize {
			end = p
		} else if p == m.next && o.party.Access(p) >= f.need && m.enter(at, p, false) == nil {
			m.next++
		}
	}
	if first := max(m.next, m.asked); first < end && end-first >= first-f.page { // many at a time
		o.askAhead(first, end, f.need)
		m.asked = end
	}
}

// pinned is for how much longer a page is not to be taken away. Else two nodes could hand it to and fro while neither
// thread gets a processor. An instruction may need two pages: its thread keeps the lower while it waits for the
// higher.
func (o *Object) pinned(p coherence.Page) time.Duration {
	pin, is := o.pins[p]
	if !is {
		return 0
	}
	age := time.Since(pin.since)
	if age < minPin {
		return minPin - age
	}
	next := o.s.waits[pin.tid]
	if age < maxPin && (next != nil && pin.before(next) && next.runs <= pin.runs+2 ||
		pin.runs != 0 && runsOf(pin.tid) == pin.runs) {
		return max(minPin, age/4)
	}
	delete(o.pins, p)
	return 0
}

// before is an order of pages on which all nodes agree.
func (f *fault) before(g *fault) bool {
	a, b := f.m.o.Key, g.m.o.Key
	return cmp.Or(cmp.Compare(a.Home, b.Home), cmp.Compare(a.Name, b.Name), cmp.Compare(f.page, g.page)) < 0
}

// runsOf is how often a thread has got a processor, or 0: Documentation/scheduler/sched-stats.rst.
func runsOf(tid int) uint64 {
	var text [80]byte
	n, _ := sys.ReadFileAt(unix.AT_FDCWD, []byte("/proc/"+strconv.Itoa(tid)+"/schedstat\x00"), text[:])
	line := bytes.TrimSpace(text[:max(n, 0)])
	runs, _ := strconv.ParseUint(string(line[bytes.LastIndexByte(line, ' ')+1:]), 10, 64)
	return runs
}
