package initramfs

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"math"
	"path"
	"slices"
	"strings"

	"github.com/u-root/u-root/pkg/cpio"
	"golang.org/x/sys/unix"
)

const (
	programPath = "sbin/ssi"
	// MaxEntries is how many files, directories and links an archive may have.
	MaxEntries = 1 << 17
	// MaxFileSize is how many bytes a file may have: the size field of newc.
	MaxFileSize = math.MaxUint32
	// maxPath is PATH_MAX with its NUL: init/initramfs.c passes over longer names.
	maxPath = 4096
)

// entry is one file of an archive.
type entry struct {
	cpio.Info // its name is a path without a slash at its start
	// open gives the content and its size; nil is an empty file.
	open func() (io.ReaderAt, int64, error)
}

func directory(path string, mode uint64) entry {
	return entry{Name: path, Mode: unix.S_IFDIR | mode}
}

func regular(path string, mode uint64, open func() (io.ReaderAt, int64, error)) entry {
	return entry{cpio.Info{Name: path, Mode: unix.S_IFREG | mode}, open}
}

func link(path, target string) entry {
	return entry{cpio.Info{Name: path, Mode: unix.S_IFLNK | 0o777}, bytesOf([]byte(target))}
}

func device(path string, mode, major, minor uint64) entry {
	return entry{Name: path, Mode: unix.S_IFCHR | mode, Rmajor: major, Rminor: minor}
}

// tree collects entries by their paths.
type tree map[string]entry

// cleanPath is a path in the archive, without a slash at its start.
func cleanPath(p string) (string, error) {
	if !strings.HasPrefix(p, "/") || strings.ContainsRune(p, 0) || len(p) >= maxPath {
		return "", fmt.Errorf("path %.100q: it must be absolute, below %d bytes and without NUL", p, maxPath)
	}
	clean := strings.TrimPrefix(path.Clean(p), "/")
	if clean == "" {
		return "", fmt.Errorf("path %q is the root itself", p)
	}
	return clean, nil
}

// put adds an entry and the directories above it. The same path twice is a
// mistake; a directory that is there stays as it is.
func (t tree) put(e entry) error {
	clean, err := cleanPath("/" + e.Name)
	if err != nil {
		return err
	}
	e.Name = clean
	if old, ok := t[clean]; ok {
		if old.Mode&unix.S_IFMT == unix.S_IFDIR && e.Mode&unix.S_IFMT == unix.S_IFDIR {
			return nil
		}
		return fmt.Errorf("/%s is in the archive twice", clean)
	}
	if len(t) >= MaxEntries {
		return fmt.Errorf("more than %d files", MaxEntries)
	}
	if dir := path.Dir(clean); dir != "." {
		if above, ok := t[dir]; !ok {
			if err := t.put(directory(dir, 0o755)); err != nil {
				return err
			}
		} else if above.Mode&unix.S_IFMT != unix.S_IFDIR {
			return fmt.Errorf("/%s: /%s is not a directory", clean, dir)
		}
	}
	t[clean] = e
	return nil
}

// bytesOf is the content of an entry that is in memory.
func bytesOf(b []byte) func() (io.ReaderAt, int64, error) {
	return func() (io.ReaderAt, int64, error) { return bytes.NewReader(b), int64(len(b)), nil }
}

// archive writes a tree as cpio, in the order of paths, which has directories
// before what is in them. The program comes before all else: what does not fit into
// the memory of a machine is missing, and the program can say so.
func (t tree) archive(w io.Writer) error {
	out := cpio.Newc.Writer(w)
	later := func(p string) int {
		if p == "init" || p == path.Dir(programPath) || p == programPath {
			return 0
		}
		return 1
	}
	paths := slices.SortedFunc(maps.Keys(t), func(a, b string) int {
		return cmp.Or(cmp.Compare(later(a), later(b)), cmp.Compare(a, b))
	})
	for i, p := range paths {
		r := cpio.Record{Info: t[p].Info}
		r.Ino, r.NLink = uint64(i+1), 1
		if open := t[p].open; open != nil {
			content, size, err := open()
			if err == nil && size > MaxFileSize {
				err = fmt.Errorf("%d bytes, more than %d", size, int64(MaxFileSize))
			}
			if err != nil {
				return fmt.Errorf("pack /%s: %w", p, err)
			}
			r.ReaderAt, r.FileSize = content, uint64(size) // a file is closed by the writer
		}
		if err := out.WriteRecord(r); err != nil {
			return fmt.Errorf("pack /%s: %w", p, err)
		}
	}
	return cpio.WriteTrailer(out)
}
