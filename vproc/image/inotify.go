package image

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/vproc/socket"
)

// Values of an inotify are the number, the mask and the Inode of each watch.

func isInotify(f *openFile) bool { return f.link == "anon_inode:inotify" }

func describeInotify(s *Snapshot, f *openFile) error {
	if n, err := unix.IoctlGetInt(f.own, unix.TIOCINQ); err != nil || n > 0 {
		return cmp.Or(err, fmt.Errorf("there are unread events; %w", socket.ErrBusy))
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
		if err != nil {
			return fmt.Errorf("the file system does not identify the file of watch %d: %w", number, err)
		}
		f.Values = append(f.Values, number, mask, uint64(n))
	}
	return sharedWith(s.others.sharer(f))
}

// takeWatched finds a file by its handle, in a mount of the process that has its device.
func (s *Snapshot) takeWatched(device uint64, handle unix.FileHandle) (uint32, error) {
	const minorBits = 20 // of the kernel's own numbers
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
	if unix.Stat(path, &st) != nil || st.Dev != in.Device || st.Ino != in.Number {
		return 0, errors.New("the file has no path")
	}
	key := [2]uint64{in.Device, in.Number}
	if s.numbers[key] == 0 {
		s.addInode(in, path)
	}
	s.Inodes[s.numbers[key]-1].Watched = true
	return s.numbers[key], nil
}

func reopenInotify(r *Restorer, f *File) (int, error) {
	const setNext = 0x40044900 // INOTIFY_IOC_SETNEXTWD
	fd, err := r.keep(unix.InotifyInit1(unix.IN_CLOEXEC))
	if err != nil {
		return -1, err
	}
	for w := range slices.Chunk(f.Values, 3) {
		if len(w) < 3 || w[2]-1 >= uint64(len(r.found)) {
			return -1, ErrDamaged
		}
		if err := unix.IoctlSetInt(fd, setNext, int(w[0])); err != nil {
			return -1, err
		}
		if _, err := unix.InotifyAddWatch(fd, ownLink(r.found[w[2]-1]), uint32(w[1])); err != nil {
			return -1, fmt.Errorf("watch %s: %w", r.Inodes[w[2]-1].Path, err)
		}
	}
	return fd, nil
}
