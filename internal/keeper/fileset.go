package keeper

import (
	"os"
	"slices"
)

// FileSet keeps many unrelated files on a Shelf. It packs them into boxes, because each box needs two descriptors. It
// is not safe for concurrent use. A nil FileSet keeps nothing.
type FileSet struct {
	shelf  *Shelf
	groups map[*os.File]*fileGroup
	open   []*fileGroup // the groups that are not full
}

// fileGroup is the files in one box.
type fileGroup struct {
	box   *Box // nil if nothing is stored
	files []*os.File
}

// NewFileSet returns an empty set.
func NewFileSet(s *Shelf) *FileSet { return &FileSet{shelf: s, groups: map[*os.File]*fileGroup{}} }

// Add keeps a duplicate of f, which must stay open until Remove. After an error, other files may no longer be kept.
func (s *FileSet) Add(f *os.File) error {
	if s == nil {
		return nil
	}
	if len(s.open) == 0 {
		s.open = append(s.open, &fileGroup{})
	}
	g := s.open[len(s.open)-1]
	if s.groups[f], g.files = g, append(g.files, f); len(g.files) == MaxSet {
		s.open = s.open[:len(s.open)-1]
	}
	return s.store(g)
}

// Remove closes the duplicate of f, if there is one. After an error, other files may no longer be kept.
func (s *FileSet) Remove(f *os.File) error {
	if s == nil || s.groups[f] == nil {
		return nil
	}
	g := s.groups[f]
	if delete(s.groups, f); len(g.files) == MaxSet {
		s.open = append(s.open, g)
	}
	g.files = slices.DeleteFunc(g.files, func(other *os.File) bool { return other == f })
	return s.store(g)
}

// store makes a group's box hold its files, or nothing if that fails.
func (s *FileSet) store(g *fileGroup) (err error) {
	if g.box != nil && (len(g.files) == 0 || g.box.Replace(g.files...) != nil) {
		g.box.Drop()
		g.box = nil
	}
	if g.box == nil && len(g.files) > 0 {
		g.box, err = s.shelf.Put(g.files...)
	}
	return err
}
