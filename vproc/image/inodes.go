package image

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	gfs2Magic = 0x01161970
	// maxCopy is the size of the largest file of which a process takes a copy along, in bytes.
	maxCopy = 256 << 20
)

// fileSystems has the results of statfs(2) by device, because that call may ask a server.
type fileSystems map[uint64]*unix.Statfs_t

// inodeAt describes what a link of /proc leads to.
func (known fileSystems) inodeAt(link string) (*Inode, error) {
	name, err := os.Readlink(link)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open(link, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(fd) }()
	return known.inodeOf(fd, name)
}

// inodeOf describes an open file with a name.
func (known fileSystems) inodeOf(fd int, name string) (*Inode, error) {
	var st unix.Statx_t
	const flags = unix.AT_EMPTY_PATH | unix.AT_STATX_FORCE_SYNC
	if err := unix.Statx(fd, "", flags, unix.STATX_BASIC_STATS, &st); err != nil {
		return nil, err
	}
	device := unix.Mkdev(st.Dev_major, st.Dev_minor)
	fs := known[device]
	if fs == nil {
		fs = &unix.Statfs_t{}
		if err := unix.Fstatfs(fd, fs); err != nil {
			return nil, err
		}
		known[device] = fs
	}
	var page uint64
	if fs.Type == unix.HUGETLBFS_MAGIC && st.Nlink == 0 {
		page = uint64(fs.Bsize)
	}
	return &Inode{Path: []byte(name), Device: device, Number: st.Ino,
		Mode: uint32(st.Mode), User: st.Uid, Group: st.Gid, Size: int64(st.Size), PageSize: page,
		Modified: st.Mtime.Sec*1e9 + int64(st.Mtime.Nsec),
		// NFS renames what is unlinked while it is open, and removes it when this machine has closed it.
		Unlinked:  st.Nlink == 0 || fs.Type == unix.NFS_SUPER_MAGIC && strings.HasPrefix(path.Base(name), ".nfs"),
		Networked: slices.Contains([]int64{unix.NFS_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, gfs2Magic}, fs.Type)}, nil
}

func (in *Inode) regular() bool { return in.Mode&unix.S_IFMT == unix.S_IFREG }

// isSymlink is true only for a link that is watched with IN_DONT_FOLLOW.
func (in *Inode) isSymlink() bool { return in.Mode&unix.S_IFMT == unix.S_IFLNK }

func (in *Inode) sameAccess(other *Inode) bool {
	return in.Mode == other.Mode && in.User == other.User && in.Group == other.Group
}

// takeInode returns the number of what a link of /proc leads to; written tells that the process may write to it.
func (s *Snapshot) takeInode(link string, written bool) (uint32, error) {
	var st unix.Stat_t
	if err := unix.Stat(link, &st); err != nil {
		return 0, err
	}
	return s.noteInode(link, &st, written, func() (*Inode, error) { return s.types.inodeAt(link) })
}

// noteInode is takeInode after stat(2). It calls describe if the inode is new.
func (s *Snapshot) noteInode(link string, st *unix.Stat_t, written bool, describe func() (*Inode, error)) (uint32,
	error) {
	key, carried := [2]uint64{st.Dev, st.Ino}, s.set.carriedShm(st)
	if carried != nil { // a process can have it under two identities
		key = [2]uint64{carried.IDs[0].Device, carried.IDs[0].Inode}
	}
	if s.numbers[key] == 0 {
		in, err := describe()
		if err != nil {
			return 0, err
		} else if carried != nil {
			s.set.markCarried(in, carried)
		}
		if !in.regular() && (in.Unlinked || in.Mode&unix.S_IFMT != unix.S_IFDIR) {
			return 0, errors.New("not a regular file or an existing directory")
		}
		if in.Unlinked {
			if s.set.shareInode(in); !in.Described {
				in.Seals, s.Size = sealsOf(link), s.Size+512*st.Blocks
			}
		}
		s.addInode(in, link)
	}
	in := s.Inodes[s.numbers[key]-1]
	in.Written = in.Written || written
	return s.numbers[key], nil
}

func (s *Snapshot) addInode(in *Inode, link string) {
	in.Networked = in.Networked || s.cfs[in.Device]
	s.Inodes, s.links = append(s.Inodes, in), append(s.links, link)
	s.numbers[[2]uint64{in.Device, in.Number}] = uint32(len(s.Inodes))
}

// sealsOf is those of fcntl(2); what cannot have any is to get none.
func sealsOf(path string) uint32 {
	f, err := os.Open(path)
	if err != nil {
		return unix.F_SEAL_SEAL
	}
	defer func() { _ = f.Close() }()
	seals, err := unix.FcntlInt(f.Fd(), unix.F_GET_SEALS, 0)
	if err != nil {
		return unix.F_SEAL_SEAL
	}
	return uint32(seals)
}

// writeInode writes the content of one, without its holes.
func (s *Snapshot) writeInode(w *Writer, n uint32) error {
	f, err := os.Open(s.links[n-1])
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	var st unix.Stat_t
	if s.Inodes[n-1].PageSize != 0 && unix.Fstat(int(f.Fd()), &st) == nil && st.Blocks == 0 {
		return nil // hugetlbfs tells of no holes, and the inode of private memory is one
	}
	b := w.buffer()
	for at := int64(0); ; at += maxData {
		if at, err = f.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			return nil
		} else if err != nil {
			return err
		}
		size, err := f.ReadAt(b, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if err := w.sparse(n, uint64(at), b[:size]); err != nil {
			return err
		}
	}
}

// findInodes finds each on this machine, or makes room for a copy.
func (r *Restorer) findInodes() error {
	var missing Missing
	for i, in := range r.Inodes {
		n := uint32(i + 1)
		if fd, has := r.inherited[n]; has {
			r.found = append(r.found, fd)
			continue
		}
		fd, err := r.find(in)
		switch {
		case in.Object != "":
			fd, err = r.findShared(in)
		case in.Alias != "":
			fd, err = r.findAliased(in)
		case len(in.Removed) > 0:
			fd, err = r.makeRemoved(in)
		case err == nil && in.Common != 0:
			err = r.offer(CommonKey{Inode: true, Number: in.Common}, fd)
		case err == nil, in.Shared:
		case in.Described:
			fd, err = r.common(CommonKey{Inode: true, Number: in.Common})
		case in.Unlinked, r.move != nil && in.Mapped && !in.Written && in.Size <= maxCopy: // a program or a library
			fd, err = r.room(in)
			if r.carried[n] = true; err == nil && in.Common != 0 {
				err = r.offer(CommonKey{Inode: true, Number: in.Common}, fd)
			}
		case r.move != nil && !in.Mapped && !in.Watched &&
			!slices.ContainsFunc(r.Files, func(f *File) bool { return f.Inode == n && f.Stream == 0 }):
			fd, err = -1, nil
		case r.move != nil && !in.Mapped && !in.Watched && in.regular():
			missing = Missing{append(missing.Inodes, n), fmt.Errorf("%s: %w", in.Path, err)}
			fd, err = -1, nil
		}
		if err != nil {
			return fmt.Errorf("%s: %w", in.Path, err)
		}
		r.found = append(r.found, fd)
	}
	if missing.error != nil && !r.Provisional {
		return &missing
	}
	return nil
}

func (r *Restorer) tellLacks() error {
	if r.move == nil {
		return nil
	}
	lacks := slices.Sorted(maps.Keys(r.carried))
	if r.puller != nil {
		lacks = append(lacks, Pulls)
	}
	if r.inherits {
		lacks = append(lacks, inherits)
	}
	return r.move.Lacks(lacks)
}

// look opens a path of the process as O_PATH. The kernel has told it without links: one that is there now was put in
// its way.
func (r *Restorer) look(name []byte) (int, error) { return r.keep(lookIn(r.root, name)) }

func lookIn(root int, name []byte) (int, error) {
	return unix.Openat2(root, string(name), &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_SYMLINKS})
}

// find looks for the same inode, or for one that is as good for who only reads it.
func (r *Restorer) find(in *Inode) (int, error) {
	if len(in.Handle) > 0 && !r.repeats {
		return r.findByHandle(in)
	}
	if in.Unlinked || in.Object != "" || in.Alias != "" || len(in.Removed) > 0 || r.repeats {
		return -1, unix.ENOENT
	}
	fd, err := r.look(in.Path)
	if in.isSymlink() {
		fd, err = r.findSpecial(in, 0)
	}
	if err != nil {
		return -1, err
	}
	here, err := r.types.inodeOf(fd, string(in.Path))
	if err != nil {
		return -1, err
	}
	sameBoot := r.host.machine.Boot == r.Machine.Boot
	same := here.Number == in.Number &&
		(r.sameNode() || here.Networked || in.Networked || sameBoot && here.Device == in.Device)
	if len(in.Tag) > 0 {
		same = bytes.Equal(tagOf(fd), in.Tag)
	} else if r.move == nil && in.isShmDir() { // it has the same entries on all nodes
		same = true
	}
	equal := in.regular() && here.Size == in.Size && here.Modified == in.Modified
	switch {
	case !here.sameAccess(in), !same && (in.Written || in.Watched || !equal):
		err = errors.New("the path refers to a different file here")
	case in.Mapped && !in.Written && !equal:
		err = errors.New("the mapped file has changed")
	}
	return fd, err
}

// sameNode reports whether the process is restarted on the node where it was saved.
func (r *Restorer) sameNode() bool { return r.move == nil && (r.job == nil || !r.job.Elsewhere) }

// room is a file in memory for the content of an inode.
func (r *Restorer) room(in *Inode) (int, error) {
	const maxName = 249 // memfd_create(2)
	name := strings.TrimPrefix(path.Base(strings.TrimSuffix(string(in.Path), " (deleted)")), "memfd:")
	flags := unix.MFD_CLOEXEC | unix.MFD_ALLOW_SEALING | unix.MFD_EXEC
	if in.PageSize != 0 {
		flags |= unix.MFD_HUGETLB | sizeFlag(in.PageSize)
	}
	create := func(*Inode) (int, error) { return r.keep(unix.MemfdCreate(name[:min(len(name), maxName)], flags)) }
	if len(in.ShmLabel) > 0 && !r.DryRun {
		create = r.createShmCopy
	}
	fd, err := create(in)
	if err != nil {
		return -1, err
	}
	// Without set-user-ID: its file system may have been mounted with nosuid.
	return fd, cmp.Or(unix.Ftruncate(fd, in.Size), unix.Fchown(fd, int(in.User), int(in.Group)),
		unix.Fchmod(fd, in.Mode&0o1777))
}

// finishInodes is for those that have got their content.
func (r *Restorer) finishInodes() (err error) {
	for n := range r.carried {
		in, fd := r.Inodes[n-1], r.found[n-1]
		if len(in.ShmLabel) > 0 { // iod sets its attributes
			continue
		}
		times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(in.Modified)}
		_, err1 := unix.FcntlInt(uintptr(fd), unix.F_SETFL, r.originals[n])
		_, err2 := unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, int(in.Seals))
		err = cmp.Or(err, err1, err2, unix.UtimesNano(ownLink(fd), times))
	}
	return err
}

// reopen opens an inode that was found.
func (r *Restorer) reopen(n uint32, flags int) (int, error) {
	fd, err := r.openAgain(r.found[n-1], flags)
	if err != nil {
		return -1, fmt.Errorf("open %s: %w", r.Inodes[n-1].Path, err)
	}
	return fd, nil
}

// A file cannot be executed while it is open for writing, unless that is the description that memfd_create(2) has
// returned (alloc_file_pseudo in fs/file_table.c). So the process gets that description where it may have had it.
func (r *Restorer) hasOriginal(n uint32, flags int) bool {
	return r.carried[n] && flags&(unix.O_ACCMODE|unix.O_PATH) == unix.O_RDWR &&
		bytes.HasPrefix(r.Inodes[n-1].Path, []byte("/memfd:"))
}

// reopenToMap is like reopen for a mapping.
func (r *Restorer) reopenToMap(n uint32, flags int) (int, error) {
	if r.hasOriginal(n, flags) {
		return r.found[n-1], nil
	}
	return r.reopen(n, flags)
}

// reopenToUse is like reopen for a File. Only one of those gets the original description, whose flags finishInodes
// sets: O_APPEND would misplace the content.
func (r *Restorer) reopenToUse(n uint32, flags int) (int, error) {
	if !r.hasOriginal(n, flags) || r.originals[n] != 0 || flags&unix.O_DSYNC != 0 { // F_SETFL cannot set that
		return r.reopen(n, flags)
	}
	r.originals[n] = flags
	return r.found[n-1], nil
}

// openAgain makes another open file description for a descriptor of this process.
func (r *Restorer) openAgain(fd, flags int) (int, error) {
	const ofCreation = unix.O_CREAT | unix.O_EXCL | unix.O_TRUNC | unix.O_NOFOLLOW | unix.O_TMPFILE
	var st unix.Stat_t
	if flags&unix.O_ASYNC != 0 && unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT != unix.S_IFREG {
		flags &^= unix.O_ASYNC // open(2) would set it without effect, and askSIGIO would then change nothing
	}
	return r.keep(sys.OpenAgain(fd, flags&^ofCreation))
}

func ownLink(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }
