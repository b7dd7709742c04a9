package dsm

import (
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/ipc/coherence"
)

// mapping is what one mmap(2) of an object has become in one process. It has a userfaultfd of its own because the
// kernel does not order the events of threads: so those of two mappings that follow each other at an address cannot be
// confused.
type mapping struct {
	layout
	o     *Object
	uffd  sys.Userfault
	file  *os.File // the same
	inode uint64   // of that
	note  *os.File // its layout, for the next life
	box   *keeper.Box

	last, next coherence.Page // a fault between these goes on with a sequence
	asked      coherence.Page // up to which that has asked
	run        int            // faults of that
}

// layout is where a mapping is.
type layout struct {
	Private bool // it never writes to the object
	Windows windows
	User    uint32 // who is charged for it
}

// window is some pages in a row, from an offset of the object.
type window struct{ Start, End, Offset uint64 }

type windows []window

// at is the offset of an address.
func (ws windows) at(at uint64) (offset uint64, ok bool) {
	for _, w := range ws {
		if w.Start <= at && at < w.End {
			return w.Offset + at - w.Start, true
		}
	}
	return 0, false
}

// reach is at for an address that is known to be mapped. mremap(2) tells nothing of growth: so the window below
// reaches there from now on.
func (ws windows) reach(at uint64) (offset uint64, ok bool) {
	var below *window
	for i := range ws {
		if w := &ws[i]; w.Start <= at && (below == nil || w.Start > below.Start) {
			below = w
		}
	}
	if below != nil {
		below.End = max(below.End, at+pageSize)
	}
	return ws.at(at)
}

// without is what is left after munmap(2).
func (ws windows) without(start, end uint64) (rest windows) {
	for _, w := range ws {
		if w.Start < start {
			rest = append(rest, window{w.Start, min(w.End, start), w.Offset})
		}
		if from := max(w.Start, end); from < w.End {
			rest = append(rest, window{from, w.End, w.Offset + from - w.Start})
		}
	}
	return rest
}

// moved is what there is after mremap(2). The old place stays until its own event; with no size, it does for good.
func (ws windows) moved(from, to, size uint64) windows {
	offset, ok := ws.reach(from)
	if !ok {
		return ws
	}
	end := to + max(size, pageSize)
	return append(ws.without(to, end), window{to, end, offset})
}

// unpolled is the file of a userfaultfd that nobody reads yet. If the runtime saw that it does not block, each fault
// would wake its poller, too.
func unpolled(fd int) *os.File {
	_ = unix.SetNonblock(fd, false) // it is open
	defer func() { _ = unix.SetNonblock(fd, true) }()
	return os.NewFile(uintptr(fd), "userfaultfd")
}

// hasRoom reports whether a user may have another mapping. Each needs four descriptors, and half of the daemon's are
// left to other uses. A fork cannot be refused, but counts.
func (s *Service) hasRoom(user uint32) bool {
	const maxMappings = 1 << 16
	var files unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files) // cannot fail
	return s.users.Allows(user, int(min(files.Cur/8, maxMappings)))
}

// add serves a userfaultfd from now on. It is served also after an error, which says that PID 1 does not keep it.
func (o *Object) add(uffd *os.File, l layout) (*mapping, error) {
	s := o.s
	m := &mapping{layout: l, o: o, file: uffd, last: ^coherence.Page(0)}
	_ = sys.Control(uffd, func(fd int) error { m.uffd = sys.Userfault(fd); return nil }) // it is open
	o.mappings, s.mappings[m.uffd], s.forked = append(o.mappings, m), m, time.Now()
	m.inode, _ = sys.Inode(int(m.uffd))
	s.users.Add(l.User)
	s.futexes.Doubt() // a thread can come to wait for a dead owner although no page leaves
	return m, errors.Join(m.keep(), s.listen(int(m.uffd)))
}

func (m *mapping) close() {
	s := m.o.s
	m.o.mappings = slices.DeleteFunc(m.o.mappings, func(other *mapping) bool { return other == m })
	delete(s.mappings, m.uffd)
	s.users.Remove(m.User)
	_ = unix.EpollCtl(s.poll, unix.EPOLL_CTL_DEL, int(m.uffd), nil)
	if m.box != nil {
		m.box.Drop()
	}
	_, _ = m.file.Close(), m.note.Close()
	m.uffd = -1 // faults of it may still wait
}

// prune closes the mappings of processes that have ended, or executed a program.
func (o *Object) prune() {
	for _, m := range slices.Clone(o.mappings) {
		if errors.Is(m.uffd.State(), unix.ESRCH) {
			m.close()
		}
	}
}

// event notes one that is no fault.
func (m *mapping) event(e sys.UserfaultMessage) {
	var err error
	switch o, a := m.o, e.Args; e.Event {
	case sys.EventFork:
		child := m.layout
		child.Windows = slices.Clone(m.Windows)
		_, err = o.add(unpolled(int(uint32(a[0]))), child)
	case sys.EventRemap:
		m.Windows = m.Windows.moved(a[0], a[1], a[2])
		err = m.keep()
	case sys.EventUnmap:
		if m.Windows = m.Windows.without(a[0], a[1]); len(m.Windows) > 0 {
			err = m.keep()
			break
		}
		m.close()
		o.tidy()
	}
	m.o.complain(err)
}

// complain logs why PID 1 does not keep it, or a mapping of it.
func (o *Object) complain(err error) {
	if err != nil {
		o.s.h.Log.Error("shared memory will not survive a restart of iod", "op", "dsm", "object", o.Key.Name,
			"err", err)
	}
}

// protect ends the writes to a page. An error means: later.
func (m *mapping) protect(p coherence.Page) error {
	if m.Private {
		return nil
	}
	offset := uint64(p) * pageSize
	for _, w := range m.Windows {
		if offset < w.Offset || offset-w.Offset >= w.End-w.Start {
			continue
		}
		err := m.uffd.Protect(w.Start + offset - w.Offset)
		if err != nil && !errors.Is(err, unix.ESRCH) && !errors.Is(err, unix.ENOENT) { // ended; not inherited
			return err
		}
	}
	return nil
}
