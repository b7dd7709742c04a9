package image

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// Only fork(2) makes processes share anonymous pages. So the pages that the members of a Set share are sent once, as a
// Template, and the target writes them into a task from which it forks the tasks of the members. Each member moves its
// part of the template into place, drops the pages that it does not share, and gets those as usual.
//
// The first member offers the template. A reader whose task has it names inherits among the inodes that it lacks; any
// other gets all pages in the stream.
const inherits = 1<<32 - 1

// Inherits reports whether the process can use a Template.
func (p *Process) Inherits() bool { return p.Template != nil }

func (t *Template) holds(a *Area) bool { return a.Start >= t.Start && a.End <= t.End }

// isIn reports whether a task has the complete template. t may be nil.
func (t *Template) isIn(pid int) bool {
	name := make([]byte, len(t.GetName()))
	return len(name) > 0 && sys.ReadMemory(pid, t.Start, name) == len(name) && bytes.Equal(name, t.Name)
}

// Spooled is a template whose pages have arrived. It must be closed.
type Spooled struct {
	*Template
	pages *os.File   // at their distance from Start
	files []*os.File // for Inodes; see OpenFiles
}

// ReadTemplate reads what Sharing.Write has written, and no more.
func ReadTemplate(from io.Reader, t *Template) (*Spooled, error) {
	if len(t.Name) == 0 || len(t.Name) > pageSize ||
		slices.ContainsFunc(t.Areas, func(a *Area) bool { return !t.holds(a) || !t.validFile(a) }) {
		return nil, fmt.Errorf("%w: invalid template", ErrDamaged)
	}
	f, err := sys.MemoryFile("ssi-template", 0, nil)
	if err != nil {
		return nil, err
	}
	for in := (Reader{r: from}); err == nil; {
		var h header
		var data []byte
		switch h, data, err = in.record(maxData); {
		case err != nil:
		case h.Of == ofEnd:
			return &Spooled{Template: t, pages: f}, nil
		case h.Of != ofMemory || h.At < t.Start || h.At >= t.End || uint64(len(data)) > t.End-h.At:
			err = fmt.Errorf("%w: pages at %#x", ErrDamaged, h.At)
		default:
			_, err = f.WriteAt(data, int64(h.At-t.Start))
		}
	}
	_ = f.Close()
	return nil, err
}

// Close frees the pages and files.
func (s *Spooled) Close() {
	for _, f := range append(s.files, s.pages) {
		_ = f.Close()
	}
}

// Calls returns the system calls with which a task maps the anonymous areas of the template, over whatever it has from
// Start to End.
func (s *Spooled) Calls() []sys.Call {
	name := &Area{Start: s.Start, End: s.Start + pageSize, Flags: []string{"rd", "wr"}}
	return append(name.mapCalls(0), s.mapCalls(0, 0)...)
}

// mapCalls returns the calls that map the areas of an inode, which the task has open as fd.
func (t *Template) mapCalls(inode uint32, fd uint64) (calls []sys.Call) {
	for _, a := range t.Areas {
		if a.Inode == inode {
			calls = append(calls, a.mapCalls(fd)...)
		}
	}
	return calls
}

func (a *Area) mapCalls(fd uint64) []sys.Call {
	prot, flags, advice := a.mapping()
	calls := []sys.Call{{Nr: unix.SYS_MMAP,
		Args: [6]uint64{a.Start, a.size(), uint64(prot), uint64(flags | unix.MAP_FIXED), fd, a.Offset}}}
	for _, advice := range advice {
		calls = append(calls, sys.Call{Nr: unix.SYS_MADVISE, Args: [6]uint64{a.Start, a.size(), uint64(advice)}})
	}
	return calls
}

// Fill moves the pages into a task that has made the Calls and FileCalls. It works only once.
func (s *Spooled) Fill(pid int) error {
	fd, buffer := int(s.pages.Fd()), make([]byte, maxData)
	if err := s.clearFilePages(pid, buffer); err != nil {
		return err
	}
	for at := int64(0); ; {
		start, err := unix.Seek(fd, at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return writeMemory(pid, s.Start, s.Name) // last, because it marks the template as complete
		} else if err != nil {
			return err
		}
		end, err := unix.Seek(fd, start, unix.SEEK_HOLE)
		for at = start; at < end && err == nil; at += maxData {
			err = s.move(pid, at, buffer[:min(end-at, maxData)])
		}
		if at = end; err != nil {
			return err
		}
	}
}

// move copies the pages at an offset to a task, and frees them here.
func (s *Spooled) move(pid int, at int64, buffer []byte) error {
	if _, err := s.pages.ReadAt(buffer, at); err != nil {
		return err
	}
	// With transparent huge pages in the file, its data includes zeros, even between the areas.
	write := func(at uint64, data []byte) error { return writeMemory(pid, at, data) }
	if err := withoutZeros(s.Start+uint64(at), buffer, write); err != nil {
		return err
	}
	return unix.Fallocate(int(s.pages.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at,
		int64(len(buffer)))
}

// takeInherited moves the process's part of the template over its areas, which are mapped, and drops the rest.
func (r *Restorer) takeInherited(b *inject.Batch) {
	if !r.inherits {
		return
	}
	for _, a := range r.Areas {
		if len(a.Inherited) == 0 {
			continue
		}
		b.Call("move its shared pages", unix.SYS_MREMAP, a.InTemplate, a.size(), a.size(),
			unix.MREMAP_MAYMOVE|unix.MREMAP_FIXED, a.Start)
		for gap := range slices.Chunk(slices.Concat([]uint64{a.Start}, a.Inherited, []uint64{a.End}), 2) {
			if gap[0] < gap[1] {
				b.Call("drop pages", unix.SYS_MADVISE, gap[0], gap[1]-gap[0], unix.MADV_DONTNEED)
			}
		}
	}
	b.Call("drop pages", unix.SYS_MUNMAP, r.Template.Start, r.Template.End-r.Template.Start)
}
