package postcopy

import (
	"errors"
	"maps"
	"math"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// space is the memory of a process that lacks pages. Its methods fail as those of its userfaultfd.
type space struct {
	uffd    sys.Userfault
	file    *os.File    // the same
	box     *keeper.Box // the same once more
	journal *journal
	lacks   pages
	unknown bool // what it lacks is not known
	windows []window
	moves   int             // since the kernel last had no event to tell
	waiting map[uint64]bool // pages that were touched
}

// window is where a part of the old memory is now.
//
// A thread may move an area to where another one has just taken one away, and its event may come first. So windows may
// overlap while events are under way, and one that takes something away means what has been there longest.
type window struct {
	start, end uint64
	from       uint64 // the old address of start; vacated: it has been moved, and the event of its unmapping follows
	move       int    // that of space.moves which has put it here
}

const vacated = math.MaxUint64

// part is what it has between two addresses, which may be nothing.
func (w window) part(start, end uint64) (window, bool) {
	start, end = max(start, w.start), min(end, w.end)
	if w.from != vacated {
		w.from += start - w.start
	}
	w.start, w.end = start, end
	return w, start < end
}

func newSpace(file *os.File) *space {
	s := &space{file: file, lacks: pages{}, waiting: map[uint64]bool{}}
	_ = sys.Control(file, func(fd int) error { s.uffd = sys.Userfault(fd); return nil }) // it is open
	return s
}

// inherit makes it that of a new child.
func (s *space) inherit(parent *space) {
	s.lacks, s.unknown = maps.Clone(parent.lacks), parent.unknown
	s.windows, s.moves = slices.Clone(parent.windows), parent.moves
}

// note takes any other message.
func (s *space) note(m sys.UserfaultMessage) {
	switch a := m.Args; m.Event {
	case sys.EventFault:
		s.waiting[a[1]-a[1]%pageSize] = true
	case sys.EventRemove:
		for _, w := range s.windows {
			if w, is := w.part(a[0], a[1]); is {
				s.forget(w)
			}
		}
	case sys.EventUnmap:
		for _, w := range s.cut(a[0], a[1], s.eldest(a[0], a[1])) {
			s.forget(w)
		}
	case sys.EventRemap:
		s.moves++
		eldest := s.eldest(a[0], a[0]+a[2])
		for _, w := range s.cut(a[0], a[0]+a[2], eldest) {
			s.windows = append(s.windows, window{w.start - a[0] + a[1], w.end - a[0] + a[1], w.from, s.moves})
		}
		s.windows = append(s.windows, window{a[0], a[0] + a[2], vacated, min(eldest, s.moves)})
	}
}

// eldest is the least move of the windows between two addresses.
func (s *space) eldest(start, end uint64) int {
	least := math.MaxInt
	for _, w := range s.windows {
		if _, is := w.part(start, end); is {
			least = min(least, w.move)
		}
	}
	return least
}

// cut takes out what the windows up to a move have between two addresses, and returns that.
func (s *space) cut(start, end uint64, move int) (parts []window) {
	var rest []window
	for _, w := range s.windows {
		part, is := w.part(start, end)
		if !is || w.move > move {
			rest = append(rest, w)
			continue
		}
		parts = append(parts, part)
		if below, is := w.part(0, start); is {
			rest = append(rest, below)
		}
		if above, is := w.part(end, math.MaxUint64); is {
			rest = append(rest, above)
		}
	}
	s.windows = rest
	return parts
}

func (s *space) forget(w window) {
	if w.from != vacated {
		s.lacks.remove(w.from, w.from+w.end-w.start)
	}
}

// settle leaves one window at most at each address, once no event is under way.
func (s *space) settle() error {
	if s.moves == 0 {
		return nil
	}
	if err := s.uffd.State(); err != nil {
		return err
	}
	s.journal.add(entry{Kind: entrySettled})
	s.flatten()
	return nil
}

// flatten keeps only the newest window at each address.
func (s *space) flatten() {
	s.windows = slices.DeleteFunc(s.windows, func(w window) bool { return w.from == vacated })
	for _, w := range slices.Clone(s.windows) {
		if w.move > 0 {
			for _, covered := range s.cut(w.start, w.end, w.move-1) {
				s.forget(covered)
			}
		}
	}
	for i := range s.windows {
		s.windows[i].move = 0
	}
	s.moves = 0
}

// lacking is the page of the old memory that belongs at an address, if that has not come.
func (s *space) lacking(at uint64) (chunk, bool) {
	for _, w := range s.windows {
		if w, is := w.part(at, at+pageSize); is && w.from != vacated {
			page := pageAt(w.from)
			return page, s.lacks[page.At]&page.Pages != 0
		}
	}
	return chunk{}, false
}

// fill gives it those that it lacks of the pages that were asked for. data is that of the answer; the others are
// zeros.
func (s *space) fill(asked, answer chunk, data []byte) error {
	if err := s.settle(); err != nil {
		return err
	}
	for start, end := range (chunk{answer.At, answer.Pages & s.lacks[answer.At]}).runs() {
		for _, w := range s.windows {
			first, last := max(start, w.from), min(end, w.from+w.end-w.start)
			if first >= last {
				continue
			}
			n, err := s.put(w.start+first-w.from, data[answer.before(first):][:last-first])
			if s.lacks.remove(first, first+n); err != nil {
				return err
			}
		}
	}
	s.lacks.removeChunk(asked)
	s.journal.add(chunkEntry(entryArrived, asked))
	return nil
}

// put returns how many bytes are done with.
func (s *space) put(at uint64, data []byte) (done uint64, err error) {
	for size, most := uint64(len(data)), uint64(len(data)); done < size; {
		n, err := s.uffd.Copy(at+done, data[done:min(done+most, size)])
		switch {
		case err == nil:
			done += uint64(n)
		case errors.Is(err, unix.ENOENT) && most > pageSize: // they are of several areas by now
			most = pageSize
		case errors.Is(err, unix.ENOENT), errors.Is(err, unix.EEXIST): // not inherited, or a guard; or just moved
			if err := s.uffd.State(); err != nil {
				return done, err
			}
			done += pageSize
		default:
			return done, err
		}
	}
	return done, nil
}

// wake lets those go on that wait for no page of the origin, and returns what the others do. When all is lost, no page
// is taken for one of zeros.
func (s *space) wake(lost bool) (wanted []chunk) {
	give, settled := s.uffd.Zero, s.settle() == nil
	if lost {
		give = s.uffd.Poison
	}
	for at := range s.waiting {
		if page, lacks := s.lacking(at); lacks && settled && !lost {
			wanted = append(wanted, page)
			continue
		}
		if delete(s.waiting, at); !settled || give(at) != nil { // if it is still missing, it is touched again
			_ = s.uffd.Wake(at)
		}
	}
	return wanted
}
