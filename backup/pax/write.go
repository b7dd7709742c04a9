package pax

import (
	"archive/tar"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// Block is the unit of an archive. Two of zeros end it.
	Block = 512
	// MaxPath is how many bytes a path has.
	MaxPath = 64 << 10
	// MaxExtents is how many a file has.
	MaxExtents = 16 << 10

	maxRecords = 1 << 20 // as archive/tar has it
	nameSize   = 100

	xattrKey  = "SCHILY.xattr."
	sparseKey = "GNU.sparse."
)

// Extent is bytes of a file that are no hole.
type Extent struct{ From, To int64 }

// File is a member of an archive.
type File struct {
	Path     string // relative and clean
	Mode     uint32 // as st_mode; without a type it is a hard link
	Link     string // the Path of a hard link's first name, or where a symbolic link leads
	UID, GID uint32
	Rdev     uint64
	Mtime    time.Time
	Xattrs   map[string]string
	Size     int64
	Extents  []Extent // in order; all but the last are whole Blocks
}

// Type is that of Mode.
func (f *File) Type() uint32 { return f.Mode & unix.S_IFMT }

// stored is how many bytes of data the archive has.
func (f *File) stored() (n int64) {
	for _, e := range f.Extents {
		n += e.To - e.From
	}
	return n
}

// typeflags are those of tar, by the type of a file >> 12.
var typeflags = [16]byte{0: tar.TypeLink, unix.DT_REG: tar.TypeReg, unix.DT_DIR: tar.TypeDir,
	unix.DT_LNK: tar.TypeSymlink, unix.DT_CHR: tar.TypeChar, unix.DT_BLK: tar.TypeBlock, unix.DT_FIFO: tar.TypeFifo}

// Write writes a member, with the Extents of data.
func Write(w io.Writer, f *File, data io.ReaderAt) error {
	head, err := f.headers()
	if err == nil {
		_, err = w.Write(head)
	}
	for _, e := range f.Extents {
		if err == nil {
			_, err = io.CopyN(w, io.NewSectionReader(data, e.From, e.To-e.From), e.To-e.From)
		}
	}
	if err == nil {
		_, err = w.Write(padding(f.stored()))
	}
	return err
}

func padding(size int64) []byte { return make([]byte, -size&(Block-1)) }

// headers is the extended header of a file, if it needs one, and that of ustar.
func (f *File) headers() ([]byte, error) {
	var h header
	name := f.Path
	if f.Type() == unix.S_IFDIR {
		name += "/"
	}
	if f.stored() < f.Size {
		h.holes(f)
		name = "GNUSparseFile.0/data" // what a tar makes of it that knows no holes
	}
	h.text("path", 0, name)
	h.text("linkpath", 157, f.Link)
	h.octal(100, 8, int64(f.Mode&0o7777))
	h.number("uid", 108, 8, int64(f.UID))
	h.number("gid", 116, 8, int64(f.GID))
	h.number("size", 124, 12, f.stored())
	if !h.octal(136, 12, f.Mtime.Unix()) || f.Mtime.Nanosecond() != 0 {
		h.record("mtime", decimal(f.Mtime))
	}
	h.octal(329, 8, int64(unix.Major(f.Rdev)))
	h.octal(337, 8, int64(unix.Minor(f.Rdev)))
	for _, name := range slices.Sorted(maps.Keys(f.Xattrs)) {
		h.record(xattrKey+strings.ReplaceAll(strings.ReplaceAll(name, "%", "%25"), "=", "%3D"), f.Xattrs[name])
	}
	block, size := h.seal(typeflags[f.Type()>>12]), int64(len(h.records))
	switch {
	case len(f.Path) > MaxPath:
		return nil, fmt.Errorf("its path has more than %d bytes", MaxPath)
	case size > maxRecords:
		return nil, fmt.Errorf("its attributes have more than %d bytes", maxRecords)
	case size == 0:
		return block, nil
	}
	var x header
	x.text("path", 0, "PaxHeader")
	x.octal(124, 12, size)
	return slices.Concat(x.seal(tar.TypeXHeader), h.records, padding(size), block), nil
}

// decimal is seconds since 1970. The fraction has the sign of the whole.
func decimal(t time.Time) string {
	if t.Unix() < 0 && t.Nanosecond() > 0 {
		return fmt.Sprintf("-%d.%09d", -(t.Unix() + 1), 1e9-t.Nanosecond())
	}
	return fmt.Sprintf("%d.%09d", t.Unix(), t.Nanosecond())
}

// header is a block of ustar, whose offsets are in pax(1p), and the records of what does not fit there.
type header struct {
	block   [Block]byte
	records []byte
}

func (h *header) record(key, value string) {
	rest := len(key) + len(value) + len(" =\n")
	size := rest + len(strconv.Itoa(rest+len(strconv.Itoa(rest)))) // it counts its own digits
	h.records = fmt.Appendf(h.records, "%d %s=%s\n", size, key, value)
}

func (h *header) text(key string, at int, text string) {
	if copy(h.block[at:at+nameSize], text) < len(text) {
		h.record(key, text)
	}
}

func (h *header) number(key string, at, size int, n int64) {
	if !h.octal(at, size, n) {
		h.record(key, strconv.FormatInt(n, 10))
	}
}

func (h *header) octal(at, size int, n int64) (fits bool) {
	for i := at + size - 2; i >= at; i-- {
		h.block[i], n = '0'+byte(n&7), n>>3
	}
	return n == 0
}

func (h *header) holes(f *File) {
	var list []byte
	for _, e := range f.Extents {
		list = fmt.Appendf(list, "%d,%d,", e.From, e.To-e.From)
	}
	h.record(sparseKey+"size", strconv.FormatInt(f.Size, 10))
	h.record(sparseKey+"numblocks", strconv.Itoa(len(f.Extents)+1))
	h.record(sparseKey+"name", f.Path)
	h.record(sparseKey+"map", fmt.Sprintf("%s%d,0", list, f.Size)) // by the last, GNU tar sets the size
}

func (h *header) seal(typeflag byte) []byte {
	h.block[156] = typeflag
	copy(h.block[257:], "ustar\x0000")
	copy(h.block[148:], "        ")
	var sum int64
	for _, b := range h.block {
		sum += int64(b)
	}
	h.octal(148, 7, sum)
	h.block[154] = 0
	return h.block[:]
}

// Extents finds those of an open file. If they are too many, the smallest holes count as data.
func Extents(fd int, size int64) (all []Extent, err error) {
	for at, gap := int64(0), int64(0); at < size; {
		from, err := unix.Seek(fd, at, unix.SEEK_DATA)
		if err == nil {
			at, err = unix.Seek(fd, from, unix.SEEK_HOLE)
		}
		if err == unix.ENXIO || from >= size {
			break
		} else if err != nil {
			return nil, err
		}
		for all = join(all, gap, Extent{from, min(at, size)}); len(all) > MaxExtents; all = join(nil, gap, all...) {
			gap = max(Block, 2*gap)
		}
	}
	return all, nil
}

// join appends extents, and makes one of those that are no more than gap bytes apart.
func join(all []Extent, gap int64, more ...Extent) []Extent {
	for _, e := range more {
		if last := len(all) - 1; last >= 0 && e.From-all[last].To <= gap {
			all[last].To = e.To
		} else {
			all = append(all, e)
		}
	}
	return all
}
