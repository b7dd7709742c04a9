package image

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// Values of an inotify are the number, the mask and the Inode of each watch.
//
// For its unread events, see inotifyevents.go. To lose or repeat no later event, the watches of both nodes overlap:
// the target drains the events that CFS still holds and sets its watches, and then the source checks once more that
// it has had none (CheckWatches).

// watchedFiles is the part of a Snapshot that CheckWatches needs.
type watchedFiles struct {
	inotifies  []heldInotify
	watchedCFS map[uint64]string // the path of a watched file on each CFS device
}

// heldInotify is a descriptor of this process, and the bytes of the events that were described.
type heldInotify struct{ fd, size int }

const (
	kindInotify = "inotify"
	minorBits   = 20 // of the kernel's own device numbers

)

var errNoPath = errors.New("the file has no path")

func isInotify(f *openFile) bool { return f.link == "anon_inode:inotify" }

func describeInotify(s *Snapshot, f *openFile) error {
	if err := sharedWith(s.others.sharer(f)); err != nil {
		return err
	}
	for line := range strings.Lines(string(f.info)) {
		var number, inode, device, mask, ignored, size uint64
		var kind int32
		var text string
		if !strings.HasPrefix(line, "inotify ") {
			continue
		}
		_, err := fmt.Sscanf(line, "inotify wd:%x ino:%x sdev:%x mask:%x ignored_mask:%x fhandle-bytes:%x "+
			"fhandle-type:%x f_handle:%s", &number, &inode, &device, &mask, &ignored, &size, &kind, &text)
		handle, _ := hex.DecodeString(text) // the kernel has written it
		var n uint32
		if err == nil {
			n, err = s.takeWatched(device, unix.NewFileHandle(kind, handle))
		}
		if errors.Is(err, errNoPath) {
			if n, err = s.takeUnlinkedWatch(device, inode, mask); err != nil {
				return fmt.Errorf("the file of watch %d has no path, %w", number, err)
			}
		} else if err != nil {
			return fmt.Errorf("the file system does not identify the file of watch %d: %w", number, err)
		}
		f.Values = append(f.Values, number, mask, uint64(n))
		if in := s.Inodes[n-1]; s.cfs[in.Device] && in.isSymlink() {
			s.watchedCFS[in.Device] = filepath.Dir(s.links[n-1])
		} else if s.cfs[in.Device] {
			s.watchedCFS[in.Device] = s.links[n-1]
		}
	}
	own, err := unix.FcntlInt(uintptr(f.own), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	err = s.takeEvents(f)
	s.held, s.inotifies = append(s.held, own), append(s.inotifies, heldInotify{own, sizeOfEvents(f.Events)})
	return err
}

// flushEvents reads sys.CFSFlushEvents. Other file systems, and the cfs daemon of release e6d5524d, do nothing.
func flushEvents(path string) error {
	_, err := unix.Getxattr(path, sys.CFSFlushEvents, nil)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}

// CheckWatches has CFS deliver the pending events of the watched files, and fails with socket.ErrBusy if the process
// has got an event since its queue was described. A migration must call it again when the target is ready.
func (s *Snapshot) CheckWatches() error {
	for _, path := range s.watchedCFS {
		if err := flushEvents(path); err != nil {
			return fmt.Errorf("wait for its inotify events: %w; %w", err, socket.ErrBusy)
		}
	}
	for _, in := range s.inotifies {
		if size, err := unix.IoctlGetInt(in.fd, unix.TIOCINQ); err != nil || size != in.size {
			return fmt.Errorf("a file that it watches with inotify has changed: %w", cmp.Or(err, errUnreadEvents))
		}
	}
	return nil
}

// takeWatched finds a file by its handle, in a mount of the process that has its device.
func (s *Snapshot) takeWatched(device uint64, handle unix.FileHandle) (uint32, error) {
	mounts, err := s.file("mountinfo")
	err = cmp.Or(err, errors.New("its file system is not mounted"))
	for line := range strings.Lines(mounts) {
		w := strings.Fields(line) // as in proc_pid_mountinfo(5)
		if w[2] != fmt.Sprintf("%d:%d", device>>minorBits, device&(1<<minorBits-1)) {
			continue
		}
		var n uint32
		if n, err = s.takeHandle(s.path("root"+w[4]), handle); err == nil {
			return n, nil
		}
	}
	return 0, err
}

func (s *Snapshot) takeHandle(mount string, handle unix.FileHandle) (uint32, error) {
	dir, err := unix.Open(mount, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(dir) }()
	fd, err := unix.OpenByHandleAt(dir, handle, unix.O_PATH|unix.O_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(fd) }()
	in, err := s.types.inodeAt(ownLink(fd))
	if err != nil {
		return 0, err
	}
	path := s.path("root" + string(in.Path))
	var st unix.Stat_t
	if unix.Lstat(path, &st) != nil || st.Dev != in.Device || st.Ino != in.Number {
		return 0, errNoPath
	}
	key := [2]uint64{in.Device, in.Number}
	if s.numbers[key] == 0 {
		s.addInode(in, path)
	}
	s.Inodes[s.numbers[key]-1].Watched = true
	return s.numbers[key], nil
}

// takeUnlinkedWatch finds a watched CFS file among the descriptors of the process. One of those must keep the watch
// alive on the target, which opens the file by its handle (unlinked.go).
func (s *Snapshot) takeUnlinkedWatch(device, inode, mask uint64) (uint32, error) {
	device = unix.Mkdev(uint32(device>>minorBits), uint32(device&(1<<minorBits-1)))
	i := slices.IndexFunc(s.open, func(f *openFile) bool {
		var st unix.Stat_t
		return f.inode == inode && !f.Passed && strings.HasSuffix(f.link, removedSuffix) &&
			unix.Stat(f.path(), &st) == nil && st.Dev == device && st.Mode&unix.S_IFMT == unix.S_IFREG
	})
	switch {
	case s.keeper == nil || !s.cfs[device] || i < 0:
		return 0, errors.New("and is not a CFS file that migrates with the process")
	case mask&(unix.IN_OPEN|unix.IN_CLOSE_NOWRITE) != 0:
		return 0, errors.New("and the watch would report that the migration opens it")
	}
	n, err := s.takeInode(s.open[i].path(), false)
	if err != nil {
		return 0, fmt.Errorf("and cannot be described: %w", err)
	}
	in := s.Inodes[n-1]
	if in.Described {
		return 0, errors.New("and another process has it open")
	}
	in.Watched, in.Shared = true, true
	return n, nil
}

// startWatches creates the inotify descriptors of a process that will be restored after the commit.
func (r *Restorer) startWatches() error {
	for _, f := range r.Files {
		if f.Kind == kindInotify {
			if _, err := reopenInotify(r, f); err != nil {
				return err
			}
		}
	}
	return nil
}

func reopenInotify(r *Restorer, f *File) (int, error) {
	if fd, started := r.inotifies[f]; started {
		return fd, nil
	}
	networked := map[uint64]int{} // a watched file of each device
	for w := range slices.Chunk(f.Values, 3) {
		if len(w) < 3 || w[2]-1 >= uint64(len(r.found)) {
			return -1, ErrDamaged
		}
		if in := r.Inodes[w[2]-1]; in.Networked {
			networked[in.Device] = r.found[w[2]-1]
		}
	}
	flush := func() (err error) {
		for _, file := range networked {
			err = cmp.Or(err, flushEvents(ownLink(file)))
		}
		return err
	}
	fd, err := r.keep(unix.InotifyInit1(unix.IN_CLOEXEC))
	if err == nil && len(f.Events) > 0 {
		err = r.restoreEvents(f, fd)
	}
	if err = cmp.Or(err, flush()); err != nil { // the process has the events of the earlier changes
		return -1, err
	}
	for w := range slices.Chunk(f.Values, 3) {
		if err := unix.IoctlSetInt(fd, setNextWatch, int(w[0])); err != nil {
			return -1, err
		}
		if _, err := unix.InotifyAddWatch(fd, ownLink(r.found[w[2]-1]), uint32(w[1])); err != nil {
			return -1, fmt.Errorf("watch %s: %w", r.Inodes[w[2]-1].Path, err)
		}
	}
	r.inotifies[f] = fd
	// The source must learn of this node's changes until now.
	return fd, cmp.Or(unix.IoctlSetInt(fd, setNextWatch, int(f.spareWatch())), flush())
}

// spareWatch returns a number above those of the watches and events of an inotify.
func (f *File) spareWatch() int32 {
	highest := int32(0)
	for w := range slices.Chunk(f.Values, 3) {
		highest = max(highest, int32(w[0]))
	}
	for _, e := range f.Events {
		highest = max(highest, e.Watch)
	}
	return highest + 1
}

func (r *Restorer) restoreEvents(f *File, inotify int) error {
	root, err := r.emptyFileSystem()
	if err == nil {
		err = queueEvents(inotify, root, f.Events, f.spareWatch())
	}
	if err != nil {
		return fmt.Errorf("restore its unread events: %w", err)
	}
	return nil
}
