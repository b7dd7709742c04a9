package image

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A restart finds files by their paths. The kernel reports the path under which a file was opened, even if only
// another link is left. For example, sem_open(3) maps a temporary file, links it to its final name, and unlinks it.

// These limit the search for another link, during which the process is frozen.
const (
	maxSearchEntries = 100_000
	maxSearchTime    = 3 * time.Second
)

// PrepareRestart must precede Save in a checkpoint. It gives each file a path under which a restart finds it, and
// fails if there is none.
func (s *Snapshot) PrepareRestart() error {
	r := &Restorer{Process: s.Process, host: s.host, types: s.types}
	defer r.Close()
	var err error
	if r.root, err = r.keep(unix.Open(s.path("root"), unix.O_PATH|unix.O_CLOEXEC, 0)); err != nil {
		return err
	}
	for i, in := range s.Inodes {
		if in.Unlinked || len(in.Removed) > 0 {
			continue
		} else if s.onShm(in.Device) {
			s.prepareShm(uint32(i + 1))
		}
		if err := r.findName(in); err != nil {
			return fmt.Errorf("a restart would not find %s: %w", in.Path, err)
		}
	}
	if err := s.checkDirectory(r.root); err != nil {
		return fmt.Errorf("a restart could not enter its working directory %s: %w", s.Directory, err)
	}
	return nil
}

// findName replaces the path of an inode with another link if a restart would refuse it.
func (r *Restorer) findName(in *Inode) error {
	_, err := r.find(in)
	if err == nil || !in.regular() {
		return err
	}
	var other string
	if err := sys.As(r.fileUser(), func() error { // the result must not reveal a name that the user cannot see
		other = otherLink(r.root, in)
		return nil
	}); err != nil {
		return err
	}
	if other != "" {
		in.Path = []byte(other)
		_, err = r.find(in)
	} else if strings.HasSuffix(string(in.Path), removedSuffix) {
		err = errors.New("this name has been removed, and the file's other links were not found")
	}
	return err
}

// otherLink returns a path of an inode below a root directory, or "". It searches the file system outwards from the
// directory of Inode.Path.
func otherLink(root int, in *Inode) string {
	start := path.Dir(string(in.Path))
	queue, seen := []string{start}, map[string]bool{start: true}
	visit := func(dir string) {
		if !seen[dir] {
			queue, seen[dir] = append(queue, dir), true
		}
	}
	left, deadline := maxSearchEntries, time.Now().Add(maxSearchTime)
	for ; len(queue) > 0; queue = queue[1:] {
		dir := queue[0]
		visit(path.Dir(dir))
		for name, st := range entriesOn(root, dir, in.Device) {
			if left--; left < 0 || time.Now().After(deadline) {
				return ""
			} else if st.Mode&unix.S_IFMT == unix.S_IFDIR {
				visit(path.Join(dir, name))
			} else if st.Ino == in.Number && unix.Mkdev(st.Dev_major, st.Dev_minor) == in.Device {
				return path.Join(dir, name)
			}
		}
	}
	return ""
}

// entriesOn yields the entries of a directory, unless that is unreadable or on another device.
func entriesOn(root int, dir string, device uint64) iter.Seq2[string, *unix.Statx_t] {
	return func(yield func(string, *unix.Statx_t) bool) {
		fd, err := lookIn(root, []byte(dir))
		if err != nil {
			return
		}
		defer func() { _ = unix.Close(fd) }()
		if its, _ := cachedIdentity(fd, ""); its != device {
			return
		}
		readable, err := unix.Openat(fd, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return
		}
		f := os.NewFile(uintptr(readable), dir)
		defer func() { _ = f.Close() }()
		const batch, flags = 256, unix.AT_SYMLINK_NOFOLLOW | unix.AT_NO_AUTOMOUNT | unix.AT_STATX_DONT_SYNC
		for names, _ := f.Readdirnames(batch); len(names) > 0; names, _ = f.Readdirnames(batch) {
			for _, name := range names {
				var st unix.Statx_t
				if unix.Statx(fd, name, flags, unix.STATX_TYPE|unix.STATX_INO, &st) == nil && !yield(name, &st) {
					return
				}
			}
		}
	}
}

// checkDirectory fails unless the process could enter its working directory by its path, as it does in a restart.
func (p *Process) checkDirectory(root int) error {
	if p.RemovedDirectory != 0 || p.EndedDirectory || strings.HasPrefix(string(p.Directory), "/proc/") {
		return nil
	}
	user := p.fileUser()
	if p.Credentials.Effective&(1<<unix.CAP_DAC_OVERRIDE|1<<unix.CAP_DAC_READ_SEARCH) != 0 {
		user = sys.Credentials{}
	}
	return sys.As(user, func() error {
		fd, err := lookIn(root, p.Directory)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		return unix.Faccessat2(fd, "", unix.X_OK, unix.AT_EMPTY_PATH|unix.AT_EACCESS)
	})
}

// CheckDestination fails if the image would replace a file that the process uses. file is zero if the image is new.
func (s *Snapshot) CheckDestination(file sys.FileID) error {
	isInode := func(in *Inode) bool { return in.Device == file.Device && in.Number == file.Inode }
	isOpen := func(f *openFile) bool { return f.stat.Dev == file.Device && f.stat.Ino == file.Inode }
	if file != (sys.FileID{}) && (slices.ContainsFunc(s.Inodes, isInode) || slices.ContainsFunc(s.open, isOpen)) {
		return errors.New("the image would replace a file that it has open or mapped; choose another name")
	}
	return nil
}
