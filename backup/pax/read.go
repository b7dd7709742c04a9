package pax

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Read reads a member and no byte more. use may read its data, which are its Extents one after the other. The error is
// io.EOF at the end of the archive, and io.ErrUnexpectedEOF if that is cut.
func Read(r io.Reader, use func(f *File, data io.Reader) error) error {
	r = unending{r}
	h, err := tar.NewReader(r).Next()
	if errors.Is(err, tar.ErrHeader) || errors.Is(err, tar.ErrFieldTooLong) {
		return ErrHeader
	} else if err != nil && !errors.Is(err, tar.ErrInsecurePath) {
		return err
	}
	f, err := fileOf(h)
	if err != nil {
		return fmt.Errorf("%w: %.200q %w", ErrHeader, h.Name, err)
	}
	data, pad := io.LimitReader(r, f.stored()), padding(f.stored())
	if err = use(f, data); err == nil {
		_, err = io.Copy(io.Discard, data)
	}
	if err == nil {
		_, err = io.ReadFull(r, pad)
	}
	return err
}

// ErrHeader is the error of one that Write has not made.
var ErrHeader = errors.New("invalid header")

// unending is a reader whose end is never expected.
type unending struct{ r io.Reader }

func (u unending) Read(b []byte) (int, error) {
	n, err := u.r.Read(b)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func fileOf(h *tar.Header) (*File, error) {
	kind := slices.Index(typeflags[:], h.Typeflag)
	f := &File{Path: strings.TrimSuffix(h.Name, "/"), Mode: uint32(kind<<12) | uint32(h.Mode&0o7777), Link: h.Linkname,
		UID: uint32(h.Uid), GID: uint32(h.Gid), Rdev: unix.Mkdev(uint32(h.Devmajor), uint32(h.Devminor)),
		Mtime: h.ModTime, Size: h.Size}
	switch {
	case kind < 0, h.Size != 0 && h.Typeflag != tar.TypeReg, h.PAXRecords[sparseKey+"major"] != "":
		return nil, errors.New("is of an unknown kind")
	case !local(f.Path), h.Typeflag == tar.TypeLink && !local(f.Link):
		return nil, errors.New("leads out of its directory")
	case uint64(h.Uid) >= math.MaxUint32, uint64(h.Gid) >= math.MaxUint32:
		return nil, errors.New("has no valid owner")
	}
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, xattrKey); ok {
			if f.Xattrs == nil {
				f.Xattrs = map[string]string{}
			}
			f.Xattrs[strings.ReplaceAll(strings.ReplaceAll(name, "%3D", "="), "%25", "%")] = value
		}
	}
	list := h.PAXRecords[sparseKey+"map"]
	if list == "" {
		list = "0," + strconv.FormatInt(f.Size, 10)
	}
	end := int64(0)
	for pair := range slices.Chunk(strings.Split(list, ","), 2) {
		from, err := strconv.ParseInt(pair[0], 10, 64)
		size, err2 := strconv.ParseInt(pair[len(pair)-1], 10, 64)
		if err != nil || err2 != nil || from < end || size < 0 || size > f.Size-from {
			return nil, errors.New("has an invalid list of holes")
		}
		if end = from + size; size > 0 {
			f.Extents = append(f.Extents, Extent{from, end})
		}
	}
	return f, nil
}

// local is fs.ValidPath for names that need not be UTF-8.
func local(path string) bool {
	for name := range strings.SplitSeq(path, "/") {
		if name == "" || name == "." || name == ".." {
			return false
		}
	}
	return len(path) <= MaxPath
}
