package pax

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	pageSize = 4096
	bufSize  = 256 << 10
)

// Target is a directory that is filled from an archive. Its own Path is ".". New directories are closed to others
// until Finish.
type Target struct {
	dir     string
	root    *os.File
	created bool            // dir itself
	old     map[string]bool // the directories that were there
	dirs    []*File
	made    []string // in the old directories
	buf     []byte

	lastPath string // the directory that was used last
	last     int
}

// OpenTarget opens a directory, which it makes if need be. There may be directories in it, as lost+found and the
// places of other disks, but no file.
func OpenTarget(dir string) (_ *Target, err error) {
	t := &Target{old: map[string]bool{}, last: -1, buf: make([]byte, bufSize)}
	err = os.Mkdir(dir, 0o700)
	if t.created = err == nil; !t.created && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	if t.dir, err = filepath.EvalSymlinks(dir); err != nil {
		return nil, err
	}
	if t.root, err = os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0); err != nil {
		return nil, err
	}
	if err := t.check(); err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

func (t *Target) check() error {
	const defaultACL = "system.posix_acl_default"
	if unix.Flock(int(t.root.Fd()), unix.LOCK_EX|unix.LOCK_NB) == unix.EWOULDBLOCK {
		return fmt.Errorf("%s is being filled by another process", t.dir)
	}
	if t.created {
		_ = unix.Removexattr(t.dir, defaultACL) // mostly it has inherited none
	}
	return fs.WalkDir(os.DirFS(t.dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if !e.IsDir() {
			return fmt.Errorf("%s is not empty, it has %q: name a new directory or a new disk", t.dir, name)
		}
		full := filepath.Join(t.dir, name)
		if _, err := unix.Getxattr(full, defaultACL, nil); err == nil {
			return fmt.Errorf("%s has a default ACL, which all files would inherit: `setfacl -k` removes it", full)
		}
		t.old[name] = true
		return nil
	})
}

// open opens a directory, also one whose path is longer than PATH_MAX.
func (t *Target) open(dir string) (int, error) {
	at := int(t.root.Fd())
	if over := len(dir) - (unix.PathMax - 1); over > 0 && strings.Contains(dir[over:], "/") {
		cut := over + strings.Index(dir[over:], "/")
		var err error
		if at, err = t.open(dir[:cut]); err != nil {
			return -1, err
		}
		defer func() { _ = unix.Close(at) }()
		dir = dir[cut+1:]
	}
	fd, err := unix.Openat2(at, dir, &unix.OpenHow{Flags: unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS})
	if err == unix.ELOOP {
		return -1, errors.New("its path leads through a symbolic link")
	}
	return fd, err
}

// enter is open for a descriptor that lasts until the next call. It makes a directory that the archive lacks.
func (t *Target) enter(dir string) (int, error) {
	if dir == t.lastPath {
		return t.last, nil
	}
	fd, err := t.open(dir)
	if errors.Is(err, unix.ENOENT) && dir != "." {
		if err = t.add(&File{Path: dir, Mode: unix.S_IFDIR | 0o755}, nil); err == nil {
			fd, err = t.open(dir)
		}
	}
	if err == nil {
		_ = unix.Close(t.last)
		t.lastPath, t.last = dir, fd
	}
	return fd, err
}

// Add makes a file that Read has read.
func (t *Target) Add(f *File, data io.Reader) error { return t.about(f, t.add(f, data)) }

func (t *Target) about(f *File, err error) error {
	if err != nil {
		return fmt.Errorf("%.300q: %w", filepath.Join(t.dir, f.Path), err)
	}
	return nil
}

func (t *Target) add(f *File, data io.Reader) error {
	dir, err := t.enter(path.Dir(f.Path))
	if err != nil {
		return err
	}
	name, fd := path.Base(f.Path), -1
	switch f.Type() {
	case unix.S_IFDIR:
		if t.dirs = append(t.dirs, f); t.old[f.Path] {
			return nil
		}
		err = unix.Mkdirat(dir, name, 0o700)
	case unix.S_IFREG:
		fd, err = unix.Openat(dir, name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
	case unix.S_IFLNK:
		err = unix.Symlinkat(f.Link, dir, name)
	case 0:
		err = t.link(f.Link, dir, name)
	default:
		err = unix.Mknodat(dir, name, f.Type(), int(f.Rdev))
	}
	if err == nil && t.old[path.Dir(f.Path)] {
		t.made = append(t.made, f.Path)
	}
	if err != nil || f.Type() == unix.S_IFDIR || f.Type() == 0 {
		return err
	}
	if f.Type() == unix.S_IFREG {
		err = t.fill(fd, f, data)
	} else if fd, err = unix.Openat(dir, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err != nil {
		return err
	}
	if err == nil {
		err = setAttributes(fd, f)
	}
	return errors.Join(err, unix.Close(fd))
}

func (t *Target) link(first string, dir int, name string) error {
	from, err := t.open(path.Dir(first))
	if err != nil {
		return err
	}
	return errors.Join(unix.Linkat(from, path.Base(first), dir, name, 0), unix.Close(from))
}

func (t *Target) fill(fd int, f *File, data io.Reader) error {
	write := writeAt
	if f.stored() < f.Size {
		if err := unix.Ftruncate(fd, f.Size); err != nil {
			return err
		}
		write = writeSparse
	}
	for _, e := range f.Extents {
		for e.From < e.To {
			n, err := io.ReadFull(data, t.buf[:min(bufSize, e.To-e.From)])
			if err == nil {
				err = write(fd, t.buf[:n], e.From)
			}
			if err != nil {
				return err
			}
			e.From += int64(n)
		}
	}
	return nil
}

func writeAt(fd int, b []byte, at int64) error {
	for len(b) > 0 {
		n, err := unix.Pwrite(fd, b, at)
		if err != nil {
			return err
		}
		b, at = b[n:], at+int64(n)
	}
	return nil
}

// writeSparse leaves out pages of zeros: Extents may have counted holes as data.
func writeSparse(fd int, b []byte, at int64) error {
	var zeros [pageSize]byte
	from := 0
	for i := 0; i < len(b); i += pageSize {
		if bytes.HasPrefix(b[i:], zeros[:]) {
			if err := writeAt(fd, b[from:i], at+int64(from)); err != nil {
				return err
			}
			from = i + pageSize
		}
	}
	return writeAt(fd, b[from:], at+int64(from))
}

// setAttributes sets the owner first, which clears capabilities and set-user-ID. fd may have O_PATH.
func setAttributes(fd int, f *File) (err error) {
	self := "/proc/self/fd/" + strconv.Itoa(fd)
	if err := unix.Fchownat(fd, "", int(f.UID), int(f.GID), unix.AT_EMPTY_PATH); err != nil {
		return fmt.Errorf("set its owner: %w", err)
	}
	for name, value := range f.Xattrs {
		if err := unix.Setxattr(self, name, []byte(value), 0); err != nil {
			return fmt.Errorf("set its attribute %.100q: %w", name, err)
		}
	}
	switch f.Type() {
	case unix.S_IFLNK:
	case unix.S_IFREG, unix.S_IFDIR:
		err = unix.Fchmod(fd, f.Mode&0o7777)
	default:
		err = unix.Chmod(self, f.Mode&0o7777)
	}
	if err != nil || f.Mtime.IsZero() {
		return err
	}
	return unix.UtimesNanoAt(fd, "", []unix.Timespec{{Nsec: unix.UTIME_OMIT},
		{Sec: f.Mtime.Unix(), Nsec: int64(f.Mtime.Nanosecond())}}, unix.AT_EMPTY_PATH)
}

// Finish gives the directories their attributes, and waits until the disks have all.
func (t *Target) Finish() error {
	for _, f := range slices.Backward(t.dirs) {
		fd, err := t.enter(f.Path)
		if err == nil {
			err = setAttributes(fd, f)
		}
		if err != nil {
			return t.about(f, err)
		}
	}
	for dir := range t.old { // each may be another disk
		fd, err := t.enter(dir)
		if err == nil {
			err = unix.Syncfs(fd)
		}
		if err != nil {
			return t.about(&File{Path: dir}, err)
		}
	}
	return nil
}

// Undo removes all that was made.
func (t *Target) Undo() error {
	for _, name := range t.made {
		if err := os.RemoveAll(filepath.Join(t.dir, name)); err != nil {
			return err
		}
	}
	if t.created {
		return os.Remove(t.dir)
	}
	return nil
}

// Close lets go of the directory.
func (t *Target) Close() {
	_ = unix.Close(t.last)
	_ = t.root.Close()
}
