package image

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/special"
)

// kindSpecial is a symbolic link that is open with O_PATH, or a node for one of the devices of isDevice. It is on CFS,
// or unlinked. File.Special describes it, Values is its device number, and Data the target of an unlinked link.
const kindSpecial = "special"

func isSymlink(f *openFile) bool { return f.stat.Mode&unix.S_IFMT == unix.S_IFLNK }

// specialOf describes the inode of a symbolic link, device node or FIFO.
func specialOf(f *openFile) *Inode {
	return &Inode{Path: []byte(f.link), Device: f.stat.Dev, Number: f.stat.Ino, Mode: f.stat.Mode, User: f.stat.Uid,
		Group: f.stat.Gid, Modified: f.stat.Mtim.Nano(), Unlinked: f.stat.Nlink == 0}
}

// findsSpecial reports whether the target of a migration can have the very inode of a file, or needs only a copy.
func (s *Snapshot) findsSpecial(f *openFile) bool {
	return f.stat.Nlink == 0 || s.keeper != nil && s.cfs[f.stat.Dev]
}

func describeSpecial(s *Snapshot, f *openFile) error {
	if !s.findsSpecial(f) {
		return errors.New("the symbolic link exists only on this node")
	}
	f.Kind, f.Special, f.Values = kindSpecial, specialOf(f), []uint64{f.stat.Rdev}
	if !isSymlink(f) || !f.Special.Unlinked {
		return nil
	}
	target := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(f.own, "", target)
	f.Data = target[:max(n, 0)]
	return err
}

func reopenSpecial(r *Restorer, f *File) (fd int, err error) {
	switch in := f.Special; {
	case in == nil:
		return -1, ErrDamaged
	case in.Unlinked:
		fd, err = r.copySpecial(in, f.Values[0], string(f.Data))
	default:
		fd, err = r.findSpecial(in, f.Values[0])
	}
	if err != nil || f.Special.Mode&unix.S_IFMT == unix.S_IFLNK {
		return fd, err
	}
	return r.openAgain(fd, int(f.Flags))
}

// findSpecial opens an inode of CFS as O_PATH.
func (r *Restorer) findSpecial(in *Inode, device uint64) (int, error) {
	fd, err := r.keep(unix.Openat2(r.root, string(in.Path), &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_SYMLINKS}))
	if err != nil {
		return -1, fmt.Errorf("%s: %w", in.Path, err)
	}
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || st.Ino != in.Number || st.Mode != in.Mode || st.Rdev != device {
		return -1, fmt.Errorf("%s is a different file here", in.Path)
	}
	return fd, nil
}

// copySpecial returns the copy of an unlinked inode as O_PATH. It is in a file system of its own.
func (r *Restorer) copySpecial(in *Inode, device uint64, target string) (int, error) {
	return r.replacement(in.Device, in.Number, func() (int, error) {
		root, err := r.emptyFileSystem()
		if err != nil {
			return -1, err
		}
		name := path.Base(strings.TrimSuffix(string(in.Path), removedSuffix))
		if in.Mode&unix.S_IFMT == unix.S_IFLNK {
			err = unix.Symlinkat(target, root, name)
		} else {
			err = cmp.Or(unix.Mknodat(root, name, in.Mode, int(device)), unix.Fchmodat(root, name, in.Mode&0o1777, 0))
		}
		times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(in.Modified)}
		if err = cmp.Or(err, unix.Fchownat(root, name, int(in.User), int(in.Group), unix.AT_SYMLINK_NOFOLLOW),
			unix.UtimesNanoAt(root, name, times, unix.AT_SYMLINK_NOFOLLOW)); err != nil {
			return -1, fmt.Errorf("create a copy of %s: %w", in.Path, err)
		}
		fd, err := r.keep(unix.Openat(root, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0))
		return fd, cmp.Or(err, unix.Unlinkat(root, name, 0))
	})
}

// emptyFileSystem returns the root of a tmpfs that is mounted nowhere.
func (r *Restorer) emptyFileSystem() (int, error) {
	fs, err := r.keep(unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC))
	if err == nil {
		err = unix.FsconfigCreate(fs)
	}
	if err != nil {
		return -1, fmt.Errorf("create a tmpfs: %w", err)
	}
	return r.keep(unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID))
}

// userOf returns another process that has an end of a FIFO, or 0. The iod daemon has one, under another name, for the
// processes of other nodes.
func (o *others) userOf(f *openFile) int {
	var all []holder
	for _, d := range o.listed[f.inode] {
		all = append(all, holderOf(d))
	}
	for link, holders := range o.files {
		if link == f.link || strings.Contains(link, special.Prefix) {
			all = append(all, holders...)
		}
	}
	for _, h := range all {
		var st unix.Stat_t
		if own := h.pid == os.Getpid() && h.fd == f.own; !own && !o.but(h.pid) && h.isEnd() &&
			unix.Stat(h.path(), &st) == nil && st.Dev == f.stat.Dev && st.Ino == f.stat.Ino {
			return h.pid
		}
	}
	return 0
}
