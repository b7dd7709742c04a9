package image

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// Pre-copy sends most memory while the process runs. The stream is two: one with a description that is Provisional and
// the pages of its areas that are Staged, some of them more than once; then one as ever, without the pages that have
// not changed since.
const (
	// leastStaged is the bytes of the smallest area that is worth it.
	leastStaged = 512 << 10
	// shortRound is the bytes of a round after which no more is needed, and maxRounds how many there are at most.
	shortRound, maxRounds = 512 << 10, 8
	// hugeSize is that of a huge page: what keeps its place within one is moved by whole page tables.
	hugeSize = 2 << 20
)

// Precopy is a process whose writes are being noted. It must be closed, and that is all that it takes to undo it.
type Precopy struct {
	*Process // provisional
	Sent     int64

	host            *Host
	uffd            int
	pagemap, memory *os.File
}

// CanPrecopy says why not.
func (s *Snapshot) CanPrecopy() error {
	if s.direct() {
		return errors.New("devices may write directly to its memory")
	}
	return nil
}

// Precopy begins one, if it can. The process may go on then.
func (s *Snapshot) Precopy() (c *Precopy, err error) {
	main := s.p.Main()
	fd, err := main.Call("userfaultfd", unix.SYS_USERFAULTFD, unix.O_CLOEXEC|sys.UserModeOnly)
	if err != nil {
		return nil, err
	}
	c = &Precopy{Process: s.Process, host: s.host}
	c.uffd, err = s.p.File(int(fd))
	_, err1 := main.Call("close", unix.SYS_CLOSE, fd)
	var err2, err3 error
	c.pagemap, err2 = os.Open(s.path("pagemap"))
	c.memory, err3 = os.Open(s.path("mem"))
	if err = cmp.Or(err, err1, err2, err3, sys.NoteWrites(c.uffd)); err != nil {
		c.Close()
		return nil, err
	}
	for _, a := range s.Areas {
		a.Staged = a.plain() && a.size() >= leastStaged && sys.Watch(c.uffd, a.Start, a.End) == nil
	}
	s.Provisional = true
	return c, nil
}

// direct reports whether it has a file with O_DIRECT: what a device writes the kernel notes before it has happened.
func (p *Process) direct() bool {
	return slices.ContainsFunc(p.Files, func(f *File) bool { return f.Inode != 0 && f.Flags&unix.O_DIRECT != 0 })
}

// Close may be called on nil.
func (c *Precopy) Close() {
	if c != nil {
		_, _, _ = unix.Close(c.uffd), c.pagemap.Close(), c.memory.Close()
	}
}

// Write writes what follows the description, until the rounds are short or do not get shorter.
func (c *Precopy) Write(w *Writer) error {
	defer w.borrow(c.host)()
	for round, before := 1, int64(0); round <= maxRounds; round++ {
		size := int64(0)
		for _, a := range c.Areas {
			if !a.Staged {
				continue
			}
			written, err := sys.WrittenPages(int(c.pagemap.Fd()), a.Start, a.End)
			for _, r := range written {
				size += int64(r.End - r.Start)
				err = cmp.Or(err, c.writeRegion(w, r, round == 1))
			}
			if err != nil {
				return fmt.Errorf("its memory at %#x: %w", a.Start, err)
			}
		}
		if c.Sent += size; size < shortRound || round > 1 && size > before*3/4 {
			break
		}
		before = size
	}
	return cmp.Or(w.record(ofEnd, 0, nil), w.w.Flush())
}

// writeRegion leaves out what cannot be read: that is no longer the area that it was, or the process has ended.
func (c *Precopy) writeRegion(w *Writer, r sys.PageRegion, first bool) (err error) {
	for at := r.Start; at < r.End && err == nil; {
		b := w.buffer()[:min(r.End-at, maxData)]
		n := sys.ReadMemory(c.PID(), at, b)
		if n < len(b) {
			n, _ = c.memory.ReadAt(b, int64(at))
		}
		if first {
			err = w.sparse(ofMemory, at, b[:n])
		} else {
			err = w.record(ofMemory, at, b[:n])
		}
		at += uint64(max(n, pageSize))
	}
	return err
}

// stage marks an area as one whose pages the reader has, as far as it is within those of the provisional process.
func (c *Precopy) stage(a *Area) {
	if c == nil || !a.has("uw") {
		return
	}
	a.Flags = slices.DeleteFunc(a.Flags, func(f string) bool { return f == "uw" })
	a.Staged = len(c.within(a)) > 0 && !slices.ContainsFunc(c.within(a), func(o *Area) bool {
		return !slices.Equal(o.Flags, a.Flags)
	})
}

// within is the staged areas that overlap one.
func (p *Process) within(a *Area) (all []*Area) {
	i, _ := slices.BinarySearchFunc(p.Areas, a.Start, func(o *Area, at uint64) int { return cmp.Compare(o.End, at+1) })
	for _, o := range p.Areas[i:] {
		if o.Start >= a.End {
			break
		} else if o.Staged {
			all = append(all, o)
		}
	}
	return all
}

// unsent is those of the pages of a staged area that the reader has not got as they are. What it has beside them and
// the others becomes the Holes.
func (c *Precopy) unsent(a *Area, own []sys.PageRegion) (rest []sys.PageRegion) {
	at := a.Start
	for _, r := range append(own, sys.PageRegion{Start: a.End, End: a.End}) {
		if at < r.Start {
			a.Holes = append(a.Holes, at, r.Start)
		}
		if at = r.End; r.Categories&(sys.PageWritten|sys.PageGuard) != 0 {
			rest = append(rest, r)
		}
	}
	return rest
}

// Staging is the pages that a process has got before the process that it is to become has stopped. Each staged area is
// at its address plus a shift.
type Staging struct {
	*Process
	region *Area // all of them
	shifts map[*Area]uint64
}

// Stage reads the rest of a provisional stream into the process, which is going to be restored with the result.
func (r *Restorer) Stage(p *inject.Process) (*Staging, error) {
	r.p = p
	s, size := &Staging{Process: r.Process, shifts: map[*Area]uint64{}}, uint64(0)
	staged := slices.DeleteFunc(slices.Clone(r.Areas), func(a *Area) bool { return !a.Staged })
	for _, a := range staged {
		size += (a.Start - size) % hugeSize
		s.shifts[a], size = size-a.Start, size+a.size()+pageSize
	}
	now, err := areasOf(p.PID, "maps")
	if err != nil {
		return nil, err
	}
	const far = 1 << 45 // from where programs have their heaps and their mappings
	base := gap(append(described(now), r.Areas...), far, size+hugeSize)
	base += -base % hugeSize
	s.region = &Area{Start: base, End: base + size}
	var b inject.Batch
	for _, a := range staged {
		s.shifts[a] += base
		(&Area{Start: a.Start + s.shifts[a], End: a.End + s.shifts[a], Flags: a.Flags}).mapAgain(&b)
	}
	if err := p.Main().Run(&b); err != nil {
		return nil, err
	}
	return s, r.records(func(h header, data []byte) error {
		in := s.within(&Area{Start: h.At, End: h.At + uint64(len(data))})
		if h.Of != ofMemory || len(data) > 0 && (len(in) != 1 || h.At < in[0].Start ||
			h.At+uint64(len(data)) > in[0].End) {
			return fmt.Errorf("%w: pages at %#x", ErrDamaged, h.At)
		} else if len(data) == 0 {
			return nil
		}
		return r.putPages(h.At+s.shifts[in[0]], data)
	})
}

// holds reports whether an area of the process is one of s, which may be nil.
func (s *Staging) holds(a *Area) bool {
	return s != nil && a.Start < s.region.End && a.End > s.region.Start
}

// unstage moves the pages into the areas, which are mapped.
func (r *Restorer) unstage(b *inject.Batch) error {
	s := r.Staging
	if slices.ContainsFunc(r.Areas, func(a *Area) bool { return s.holds(a) || a.Staged && s == nil }) {
		return errors.New("its pre-copied memory is not at the expected address")
	} else if s == nil {
		return nil
	}
	for _, a := range r.Areas {
		if !a.Staged {
			continue
		}
		for _, o := range s.within(a) {
			start, end := max(a.Start, o.Start), min(a.End, o.End)
			b.Call("move its pages", unix.SYS_MREMAP, start+s.shifts[o], end-start, end-start,
				unix.MREMAP_MAYMOVE|unix.MREMAP_FIXED, start)
		}
		for h := range slices.Chunk(a.Holes, 2) {
			b.Call("drop pages", unix.SYS_MADVISE, h[0], h[1]-h[0], unix.MADV_DONTNEED)
		}
	}
	if s.region.size() > 0 {
		b.Call("drop pages", unix.SYS_MUNMAP, s.region.Start, s.region.size())
	}
	return nil
}
