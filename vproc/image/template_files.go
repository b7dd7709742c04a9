package image

import (
	"bytes"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// The template of a job also has the pages that its members have changed in private mappings of CFS files, such as the
// data of their program and libraries. In such an area of a Template, Inode is an index in its Inodes plus one, and
// Inherited lists the changed pages. Other groups get copies, because they may be forked from a placeholder that other
// commands need, and that must therefore not wait for a file system.

// inheritsFile reports whether a private file mapping can come from a template.
func (s *Snapshot) inheritsFile(a *Area) bool {
	in := s.Inodes[a.Inode-1]
	return s.InJob() && s.cfs[in.Device] && !in.Unlinked && !bytes.HasSuffix(in.Path, []byte(removedSuffix)) &&
		a.Lock == nil && a.LockedAs == nil
}

// addFile completes the template's area for parts that map one file at the same addresses.
func (t *Template) addFile(area *Area, family []*part) {
	first := family[0]
	in := first.of.Inodes[first.Inode-1]
	i := slices.IndexFunc(t.Inodes, func(o *Inode) bool { return o.Device == in.Device && o.Number == in.Number })
	if i < 0 {
		i, t.Inodes = len(t.Inodes), append(t.Inodes, in)
	}
	area.Inode, area.Offset = uint32(i+1), first.Offset
	var ranges [][]uint64
	for _, p := range family {
		ranges = slices.AppendSeq(ranges, slices.Chunk(p.shared, 2))
	}
	slices.SortFunc(ranges, slices.Compare)
	for _, r := range ranges {
		start, end := r[0]-first.Start+area.Start, r[1]-first.Start+area.Start
		if n := len(area.Inherited); n > 0 && start <= area.Inherited[n-1] {
			area.Inherited[n-1] = max(area.Inherited[n-1], end)
		} else {
			area.Inherited = append(area.Inherited, start, end)
		}
	}
}

// validFile reports whether an area's file and list of pages are within their bounds.
func (t *Template) validFile(a *Area) bool {
	return int(a.Inode) <= len(t.Inodes) && len(a.Inherited)%2 == 0 &&
		!slices.ContainsFunc(a.Inherited, func(at uint64) bool { return at < a.Start || at > a.End })
}

// OpenFiles opens the mapped files below a root directory. Fill fails if it has not found all.
func (s *Spooled) OpenFiles(root int) {
	known := fileSystems{}
	for _, in := range s.Inodes {
		f := openSame(root, in, known)
		if f == nil {
			return
		}
		s.files = append(s.files, f)
	}
}

// openSame opens a regular file of a shared file system for reading, or returns nil if its path leads to another.
func openSame(root int, in *Inode, known fileSystems) *os.File {
	found, err := lookIn(root, in.Path)
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(found) }()
	here, err := known.inodeOf(found, string(in.Path))
	if err != nil || !here.regular() || here.Number != in.Number || !here.sameAccess(in) {
		return nil
	}
	fd, err := sys.OpenAgain(found, unix.O_RDONLY)
	if err != nil {
		return nil
	}
	return os.NewFile(uintptr(fd), string(in.Path))
}

// Files returns the files that a task must map with FileCalls. They are valid until Close.
func (s *Spooled) Files() []*os.File { return s.files }

// FileCalls is Calls for the areas of one of Files, which the task has open as fd.
func (s *Spooled) FileCalls(index int, fd uint64) []sys.Call { return s.mapCalls(uint32(index+1), fd) }

// clearFilePages writes zeros to the changed pages of file mappings, because the spool omits pages of zeros.
func (s *Spooled) clearFilePages(pid int, zeros []byte) error {
	if len(s.files) != len(s.Inodes) {
		return fmt.Errorf("%s is not the same file on this node", s.Inodes[len(s.files)].Path)
	}
	for _, a := range s.Areas {
		for r := range slices.Chunk(a.Inherited, 2) {
			for at := r[0]; at < r[1]; at += uint64(len(zeros)) {
				if err := writeMemory(pid, at, zeros[:min(r[1]-at, uint64(len(zeros)))]); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
