package image

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// A CFS file that has lost its name still has one for root, under which the target opens the same file. A target that
// does not know or find that name reports that it lacks the file, and gets a copy unless the file is Shared.

// takeHandles records these names for the files that the process has open or shares by a mapping.
func (s *Snapshot) takeHandles() error {
	for i, in := range s.Inodes {
		n := uint32(i + 1)
		if s.keeper == nil || !s.cfs[in.Device] || !in.regular() || in.Described ||
			!in.Unlinked && !bytes.HasSuffix(in.Path, []byte(removedSuffix)) ||
			!slices.ContainsFunc(s.Files, func(f *File) bool { return f.Inode == n }) &&
				!slices.ContainsFunc(s.Areas, func(a *Area) bool { return a.Inode == n && a.has("ms") }) {
			continue
		}
		if err := s.takeAlias(in, s.links[i]); err != nil {
			return fmt.Errorf("%s: %w", in.Path, err)
		}
	}
	return nil
}

func (s *Snapshot) takeAlias(in *Inode, link string) error {
	if len(in.Handle) > 0 {
		return nil
	}
	f, err := os.Open(link)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	name, err := sys.CFSAlias(int(f.Fd()))
	if errors.Is(err, unix.ENOTTY) { // the cfs daemon is of an earlier release
		return nil
	}
	var st unix.Statx_t
	mounts, failed := s.file("mountinfo")
	if err = cmp.Or(err, failed, unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH,
		unix.STATX_MNT_ID|unix.STATX_BLOCKS, &st)); err != nil {
		return err
	}
	for _, m := range proc.Mounts(mounts) {
		if m.ID != strconv.FormatUint(st.Mnt_id, 10) {
			continue
		}
		if in.Handle = []byte(path.Join(m.Dir, name)); in.Unlinked {
			s.Size = max(s.Size-512*int64(st.Blocks), 0) // see noteInode
		}
	}
	return nil
}

// findByHandle opens the file, which keeps it alive when the source closes it.
func (r *Restorer) findByHandle(in *Inode) (int, error) {
	fd, err := r.look(in.Handle)
	var st unix.Stat_t
	if err == nil {
		err = unix.Fstat(fd, &st)
	}
	if err != nil {
		return -1, err
	} else if st.Ino != in.Number || st.Mode != in.Mode || st.Uid != in.User {
		return -1, errors.New("its handle refers to a different file here")
	} else if r.Provisional || r.DryRun {
		return fd, nil
	}
	if fd, err = r.openAgain(fd, unix.O_RDONLY); err == nil && in.Watched {
		err = r.forgetHandle(in)
	}
	return fd, err
}

// forgetHandle removes the name from the kernel's cache, which would delay IN_DELETE_SELF beyond the last close. No
// directory has that name, and fuse_unlink in fs/fuse/dir.c drops a dentry after ENOENT.
func (r *Restorer) forgetHandle(in *Inode) error {
	dir, name := path.Split(string(in.Handle))
	fd, err := r.look([]byte(dir))
	if err != nil {
		return err
	} else if err = unix.Unlinkat(fd, name, 0); errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}
