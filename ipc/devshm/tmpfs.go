package devshm

import (
	"cmp"
	"errors"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/sys"
)

// mark is the extended attribute of the files that users have made, and not services. Its value is empty, or the
// number of the node that made the file.
const mark = ownAttributes + "shared"

// ownAttributes begins the names of the extended attributes that ssi sets. Listings omit them.
const ownAttributes = "trusted.ssi."

func setMark(fd int, creator id.Node) error {
	return unix.Setxattr(pathOf(fd), mark, []byte{byte(creator)}, 0)
}

// tmpfs is the node's own /dev/shm.
type tmpfs struct {
	root     int
	held     *held
	outcomes *outcomeTable
	// creating is held while a new name lacks its owner and mode. A kernel's locks exclude only its own node.
	creating sync.RWMutex
}

// with calls f with a descriptor of a file: one to read and write if it is a regular file that is held, else
// one of O_PATH.
func (t *tmpfs) with(node uint64, f func(fd int) error) error {
	if node == fuse.Root {
		return f(t.root)
	}
	if file := t.held.file(node); file != nil {
		if err := sys.Control(file, f); !closing(err) {
			return err
		}
	}
	fd, err := unix.OpenByHandleAt(t.root, handleOf(node), unix.O_PATH|unix.O_CLOEXEC)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	return f(fd)
}

// closing reports whether an error is no answer of the kernel, but that of a file that was closed meanwhile.
func closing(err error) bool {
	var e unix.Errno
	return err != nil && !errors.As(err, &e)
}

// open opens a regular file to read and, if it allows that, to write.
func (t *tmpfs) open(node uint64) (file *os.File, err error) {
	err = t.with(node, func(path int) error {
		file, err = reopen(path)
		return err
	})
	return file, err
}

func reopen(path int) (*os.File, error) {
	if a, err := describe(path, 0); err != nil || !a.regular() {
		return nil, cmp.Or(err, error(unix.EINVAL))
	}
	fd, err := sys.OpenAgain(path, unix.O_RDWR)
	if errors.Is(err, unix.EPERM) { // it may be append-only
		fd, err = sys.OpenAgain(path, unix.O_RDWR|unix.O_APPEND)
	}
	if errors.Is(err, unix.ETXTBSY) || errors.Is(err, unix.EPERM) { // a service executes it, or it is immutable
		fd, err = sys.OpenAgain(path, unix.O_RDONLY)
	}
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "file of /dev/shm"), nil
}

// pathOf is a path to the file of a descriptor, for the calls that take none of O_PATH.
func pathOf(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// named calls f with a descriptor of O_PATH for a name, and its attributes.
func (t *tmpfs) named(dir uint64, name string, f func(fd int, a *Attr) error) error {
	return t.with(dir, func(dir int) error {
		fd, err := unix.Openat2(dir, name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV})
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		node, err := nodeOf(fd)
		if err != nil {
			return err
		}
		a, err := describe(fd, node)
		if err != nil {
			return err
		}
		return f(fd, a)
	})
}

func (t *tmpfs) lookup(dir uint64, name string) (found *Attr, err error) {
	err = t.named(dir, name, func(_ int, a *Attr) error {
		found = a
		return nil
	})
	return found, err
}

// shared is the file of a name that all nodes see, or nil.
func (t *tmpfs) shared(name string) (found *Attr) {
	_ = t.named(fuse.Root, name, func(fd int, a *Attr) error {
		if marked(fd) {
			found = a
		}
		return nil
	})
	return found
}

func (t *tmpfs) stat(node uint64) (a *Attr, err error) {
	err = t.with(node, func(fd int) error {
		a, err = describe(fd, node)
		return err
	})
	return a, err
}

// names is those in a directory.
func (t *tmpfs) names(node uint64) (names []string, err error) {
	err = t.with(node, func(path int) error {
		fd, err := sys.OpenAgain(path, unix.O_RDONLY|unix.O_DIRECTORY)
		if err != nil {
			return err
		}
		dir := os.NewFile(uintptr(fd), "directory")
		defer func() { _ = dir.Close() }()
		names, err = dir.Readdirnames(0)
		return errors.Unwrap(err)
	})
	return names, err
}

// parent returns the node ID of the directory above a directory.
func (t *tmpfs) parent(node uint64) (parent uint64, err error) {
	if node == fuse.Root {
		return node, nil
	}
	err = t.with(node, func(dir int) error {
		fd, err := unix.Openat(dir, "..", unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		parent, err = nodeOf(fd)
		return err
	})
	if root, _ := nodeOf(t.root); parent == root { // probe has checked that it has an ID
		parent = fuse.Root
	}
	return parent, err
}

// owner is who makes a file.
type owner struct{ uid, gid, mode uint32 }

// give makes a new file in a directory its owner's.
func (o owner) give(dir, fd int) error {
	parent, err := describe(dir, 0)
	if err != nil {
		return err
	}
	if parent.GetMode()&unix.S_ISGID != 0 { // see inode(7)
		if o.gid = parent.GetGid(); o.mode&unix.S_IFMT == unix.S_IFDIR {
			o.mode |= unix.S_ISGID
		}
	}
	if err := unix.Fchownat(fd, "", int(o.uid), int(o.gid), unix.AT_EMPTY_PATH); err != nil ||
		o.mode&unix.S_IFMT == unix.S_IFLNK {
		return err
	}
	return unix.Chmod(pathOf(fd), o.mode&^unix.S_IFMT)
}

// create makes a regular file, which has a name only when it is whole; "" is none.
func (t *tmpfs) create(from *Origin, dir uint64, name string, o owner) (file *os.File, a *Attr, err error) {
	err = t.with(dir, func(parent int) error {
		fd, err := unix.Openat(parent, ".", unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		file = os.NewFile(uintptr(fd), "file of /dev/shm")
		node, err := nodeOf(fd)
		if err = cmp.Or(err, o.give(parent, fd), unix.Fsetxattr(fd, mark, nil, 0)); err == nil && name != "" {
			err = t.changeName(from, dir, name, node, func() error {
				return unix.Linkat(fd, "", parent, name, unix.AT_EMPTY_PATH)
			})
		}
		if err == nil {
			a, err = describe(fd, node)
		}
		if err != nil {
			_ = file.Close()
		}
		return err
	})
	return file, a, err
}

func (t *tmpfs) readlink(node uint64) (target []byte, err error) {
	err = t.with(node, func(fd int) error {
		b := make([]byte, unix.PathMax)
		n, err := unix.Readlinkat(fd, "", b)
		target = b[:max(n, 0)]
		return err
	})
	return target, err
}

// killPrivileges clears the bits that a write by an unprivileged process clears: chmod(2).
func killPrivileges(fd int) error {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}
	mode := st.Mode &^ unix.S_ISUID
	if mode&unix.S_IXGRP != 0 {
		mode &^= unix.S_ISGID
	}
	if mode == st.Mode {
		return nil
	}
	return unix.Chmod(pathOf(fd), mode&^unix.S_IFMT)
}

// change sets the attributes that flags name, but for the size.
func change(fd int, flags uint32, a *Attr) (err error) {
	uid, gid := -1, -1
	if flags&fuse.SetUID != 0 {
		uid = int(a.GetUid())
	}
	if flags&fuse.SetGID != 0 {
		gid = int(a.GetGid())
	}
	if flags&(fuse.SetUID|fuse.SetGID) != 0 {
		err = unix.Fchownat(fd, "", uid, gid, unix.AT_EMPTY_PATH)
	}
	if err == nil && flags&fuse.SetMode != 0 {
		err = unix.Chmod(pathOf(fd), a.GetMode()&^unix.S_IFMT)
	}
	at := func(t *Time, set, now uint32) unix.Timespec {
		switch {
		case flags&now != 0:
			return unix.Timespec{Nsec: unix.UTIME_NOW}
		case flags&set != 0:
			return unix.Timespec{Sec: t.GetSeconds(), Nsec: t.GetNanos()}
		}
		return unix.Timespec{Nsec: unix.UTIME_OMIT}
	}
	if err == nil && flags&(fuse.SetAtime|fuse.SetMtime) != 0 {
		err = unix.UtimesNanoAt(fd, "", []unix.Timespec{at(a.GetAtime(), fuse.SetAtime, fuse.SetAtimeNow),
			at(a.GetMtime(), fuse.SetMtime, fuse.SetMtimeNow)}, unix.AT_EMPTY_PATH)
	}
	return err
}
