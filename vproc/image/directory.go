package image

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/vproc/inject"
)

// A directory that has been removed is empty for ever, but ".." still leads to its former parent. So its Inode has the
// path of the nearest ancestor that exists, and the names below that. The target creates these directories, opens the
// last, and removes them.
const (
	removedSuffix = " (deleted)"
	// maxRemoved is the greatest number of such names.
	maxRemoved = 64
)

// takeDirectory describes the working directory.
func (s *Snapshot) takeDirectory() error {
	link := s.path("cwd")
	name, err := os.Readlink(link)
	if s.Directory = []byte(name); err != nil {
		return err
	} else if s.EndedDirectory = taskFileAt(name).hasEnded(link); s.EndedDirectory {
		return nil
	} else if !strings.HasSuffix(name, removedSuffix) {
		if device, number := cachedIdentity(unix.AT_FDCWD, link); s.cfs[device] {
			s.DirectoryNumber = number
		}
		return nil
	}
	n, removed, err := s.takeRemoved(link)
	if err != nil {
		return fmt.Errorf("its removed working directory: %w", err)
	} else if removed {
		s.RemovedDirectory = n
	}
	return nil
}

// cachedIdentity returns the device and inode number of a file without asking a server, or zeros.
func cachedIdentity(dir int, name string) (device, number uint64) {
	var st unix.Statx_t
	if unix.Statx(dir, name, unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st) != nil {
		return 0, 0
	}
	return unix.Mkdev(st.Dev_major, st.Dev_minor), st.Ino
}

// takeOpenRemoved describes an open file if it is a removed directory.
func (s *Snapshot) takeOpenRemoved(f *openFile) (is bool, err error) {
	if !strings.HasSuffix(f.link, removedSuffix) || isOfKernel(f) {
		return false, nil
	}
	var st unix.Statx_t
	err = unix.Statx(f.own, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st)
	if err != nil || st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return false, err
	}
	if f.Inode, is, err = s.takeRemoved(f.path()); !is {
		return false, err
	}
	f.Kind, f.Offset, f.stat.Mode = "file", 0, uint32(st.Mode)
	return true, cmp.Or(f.takeLocks(), f.takeOwner())
}

// takeRemoved returns the number of the directory to which a link of /proc leads, if that has been removed.
func (s *Snapshot) takeRemoved(link string) (n uint32, removed bool, _ error) {
	in := &Inode{}
	for at := link; ; at += "/.." {
		name, st, removed, err := lookAtDirectory(at)
		switch {
		case err != nil || !removed && at == link:
			return 0, false, err
		case len(in.Removed) > maxRemoved:
			return 0, false, fmt.Errorf("more than %d of its ancestors have been removed", maxRemoved)
		case at == link:
			in.Device, in.Number = unix.Mkdev(st.Dev_major, st.Dev_minor), st.Ino
			in.Mode, in.User, in.Group = uint32(st.Mode), st.Uid, st.Gid
		}
		if in.Path = []byte(name); !removed {
			break
		}
		in.Removed = slices.Insert(in.Removed, 0, []byte(path.Base(strings.TrimSuffix(name, removedSuffix))))
	}
	key := [2]uint64{in.Device, in.Number}
	if s.numbers[key] == 0 {
		s.addInode(in, link)
	}
	return s.numbers[key], true, nil
}

func lookAtDirectory(path string) (name string, st unix.Statx_t, removed bool, err error) {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", st, false, err
	}
	defer func() { _ = unix.Close(fd) }()
	name, err = os.Readlink(ownLink(fd))
	// A server may have forgotten it, and the name of an existing directory can have the suffix too.
	err = cmp.Or(err, unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_BASIC_STATS, &st))
	return name, st, strings.HasSuffix(name, removedSuffix) && isRemoved(fd), err
}

func isRemoved(fd int) bool {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return err == nil && st.Nlink == 0 || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE)
}

// findDirectory follows findInodes.
func (r *Restorer) findDirectory() (err error) {
	switch {
	case r.RemovedDirectory > uint32(len(r.found)):
		return fmt.Errorf("%w: invalid working directory", ErrDamaged)
	case r.RemovedDirectory != 0:
		r.directory = r.found[r.RemovedDirectory-1]
	case r.directory < 0 && r.EndedDirectory:
		// Unlike /proc/TID, this one can still be entered. ".." leads no further than to its parent.
		r.directory, err = r.endedFile("task/TID", unix.O_PATH)
	case r.directory < 0 && !strings.HasPrefix(string(r.Directory), "/proc/"): // see isOfKernel
		fd, err := r.look(r.Directory)
		if err != nil {
			return fmt.Errorf("enter its working directory %s: %w", r.Directory, err)
		}
		// A migrating process gets the directory that it has. Any other must be reachable with the user's rights.
		if _, number := cachedIdentity(fd, ""); r.move != nil && number != 0 && number == r.DirectoryNumber {
			r.directory = fd
		}
	}
	return err
}

// makeRemoved returns a removed directory.
func (r *Restorer) makeRemoved(in *Inode) (int, error) {
	dir, err := r.look(in.Path)
	if err != nil || r.Provisional || r.DryRun {
		return -1, err
	}
	dirs, names := []int{dir}, []string{}
	for _, name := range in.Removed {
		made := path.Base(string(name))
		if err = unix.Mkdirat(dir, made, 0o700); errors.Is(err, unix.EEXIST) {
			made = ".ssi-removed-" + rand.Text()
			err = unix.Mkdirat(dir, made, 0o700)
		}
		if err != nil {
			break
		}
		names = append(names, made)
		dir, err = r.keep(unix.Openat(dir, made, unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0))
		if dirs = append(dirs, dir); err != nil {
			break
		}
	}
	for i, name := range slices.Backward(names) {
		err = cmp.Or(err, unix.Unlinkat(dirs[i], name, unix.AT_REMOVEDIR))
	}
	// Only a removed directory may be given away: a user could have put another in its place.
	for _, dir := range dirs[1:] {
		if err == nil && !isRemoved(dir) {
			err = errors.New("another process has replaced it")
		} else if err == nil {
			err = cmp.Or(unix.Fchown(dir, int(in.User), int(in.Group)), unix.Fchmod(dir, in.Mode&0o7777))
		}
	}
	if err != nil {
		return -1, fmt.Errorf("recreate a removed directory: %w", err)
	}
	return dir, nil
}

// enterDirectory is for a process that has r.directory as descriptor 0.
func (r *Restorer) enterDirectory(b *inject.Batch) {
	if r.RemovedDirectory != 0 {
		b.Call("enter its removed working directory", unix.SYS_FCHDIR, 0)
	} else {
		r.entered = b.Try(unix.SYS_FCHDIR, 0) // an NFS server may refuse root
	}
}
