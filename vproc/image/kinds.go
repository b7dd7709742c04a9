package image

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// kind is one of open files. A process that has one of another kind is refused.
type kind struct {
	name     string
	values   int // how many File.Values it has at least
	is       func(*openFile) bool
	describe func(*Snapshot, *openFile) error
	// reopen returns a descriptor of this process, which the Restorer closes.
	reopen func(*Restorer, *File) (int, error)
	// finish, if set, is called when the process has all descriptors, and its own rights.
	finish func(*Restorer, *File, *inject.Batch) error
}

// kinds is all of them; the first that a file is counts.
var kinds = [...]kind{
	{"eventfd", 2, anonymous("eventfd"), describeEventfd, reopenEventfd, nil},
	{"signalfd", 1, anonymous("signalfd"), describeSignalfd, reopenSignalfd, nil},
	{"timerfd", 2, anonymous("timerfd"), describeTimerfd, reopenTimerfd, finishTimerfd},
	{"epoll", 0, anonymous("eventpoll"), describeEpoll, reopenEpoll, finishEpoll},
	{kindInotify, 0, isInotify, describeInotify, reopenInotify, nil},
	{kindUring, 4, anonymous("io_uring"), describeUring, steeredOf, nil},
	{kindPidfd, 2, isPidfd, describePidfd, reopenPidfd, finishPidfd},
	{kindQueue, 0, isQueue, describeQueue, reopenQueue, nil},
	{"pipe", 2, isPipe, describePipe, reopenPipe, nil},
	{kindSocket, 6, isSocket, describeSocket, reopenSocket, nil},
	{"device", 1, isDevice, describeDevice, reopenDevice, nil},
	{KindTerminal, 0, isTerminal, describeTerminal, reopenTerminal, finishTerminal},
	{kindOfKernel, 0, isOfKernel, describeOfKernel, reopenOfKernel, finishOfKernel},
	{kindOfKernel, 0, isNamespace, describeNamespace, reopenOfKernel, finishOfKernel},
	{kindSpecial, 1, isSymlink, describeSpecial, reopenSpecial, nil},
	{"file", 0, isFile, describeFile, reopenFile, finishFile},
	// What others find a file to be:
	{kindCommon, 0, nil, nil, reopenCommon, nil},
	{KindStream, 0, nil, nil, reopenStream, nil},
	{kindSteered, 0, nil, nil, steeredOf, nil},
	{kindLooped, 0, nil, nil, loopedOf, nil},
	{kindServed, 0, nil, nil, servedOf, finishServed},
	{kindOfNode, 0, nil, nil, reopenOfKernel, finishOfNode},
	{kindCarrier, 6, nil, nil, reopenSocket, nil},
	{kindPackets, 2, nil, nil, reopenPipe, nil},
	{kindFifo, 3, nil, nil, reopenFifo, nil},
	{kindMaster, 1, nil, nil, reopenMaster, nil},
	{kindSlave, 1, nil, nil, reopenSlave, nil},
	{kindLowLevel, 0, nil, nil, steeredOf, nil},
	{kindLog, 0, nil, nil, steeredOf, nil},
	{kindHungUp, 0, nil, nil, reopenHungUp, nil},
	{kindEnded, 1, nil, nil, reopenEnded, nil},
}

func kindOf(f *File) (kind, error) {
	for _, k := range kinds {
		if k.name == f.Kind && len(f.Values) >= k.values {
			return k, nil
		}
	}
	return kind{}, errors.New("this version of ssi does not support the file type")
}

// A device is one that is the same on all machines: null, zero, full, random and urandom. Values is its number.

func isDevice(f *openFile) bool {
	return f.stat.Mode&unix.S_IFMT == unix.S_IFCHR && unix.Major(f.stat.Rdev) == 1 && deviceAt(f.stat.Rdev) != ""
}

func deviceAt(number uint64) string {
	return map[uint32]string{3: "/dev/null", 5: "/dev/zero", 7: "/dev/full", 8: "/dev/random",
		9: "/dev/urandom"}[unix.Minor(number)]
}

func describeDevice(s *Snapshot, f *openFile) error {
	if s.findsSpecial(f) && !strings.HasPrefix(f.link, "/dev/") {
		return describeSpecial(s, f)
	}
	f.Values = []uint64{f.stat.Rdev}
	return nil
}

func reopenDevice(r *Restorer, f *File) (int, error) {
	return r.keep(unix.Open(deviceAt(f.Values[0]), int(f.Flags)|unix.O_CLOEXEC, 0))
}

// A file is a regular one or a directory: an Inode. Standard output and error become streams where that is not to be
// had, or where others write at the same offset.

func isFile(f *openFile) bool {
	return strings.HasPrefix(f.link, "/") &&
		(f.stat.Mode&unix.S_IFMT == unix.S_IFREG || f.stat.Mode&unix.S_IFMT == unix.S_IFDIR)
}

func describeFile(s *Snapshot, f *openFile) (err error) {
	output := f.fd > 0 && !s.seekable && f.asStream(errors.ErrUnsupported) == nil
	if pid := s.others.sharer(f); pid != 0 && output {
		return nil
	} else if pid != 0 && f.Flags&unix.O_PATH == 0 && s.seekable {
		return s.serveSeekable(f, pid)
	} else if pid != 0 && f.Flags&unix.O_PATH == 0 && (f.mode() != unix.O_WRONLY || f.Flags&unix.O_APPEND == 0) {
		why := fmt.Errorf("the file offset is shared with process %d", pid)
		if f.stat.Mode&unix.S_IFMT == unix.S_IFDIR {
			return why
		} else if f.mode() != unix.O_WRONLY && s.justForked(pid) { // lseek(2) is not given up for a moment's sake
			return fmt.Errorf("%w; %w", why, socket.ErrBusy)
		} else if f.mode() != unix.O_WRONLY && isBashOnStdin(s.p.PID) {
			return fmt.Errorf("%w, and bash reads its commands from standard input; use `migrate -j`", why)
		}
		return s.serve(f, true, why)
	}
	f.Kind = "file"
	if is, err := s.takeAliased(f); is || err != nil {
		return err
	}
	describe := func() (*Inode, error) { return s.types.inodeOf(f.own, f.link) }
	if f.Inode, err = s.noteInode(f.path(), &f.stat, f.mode() != unix.O_RDONLY, describe); err != nil {
		return err
	}
	in := s.Inodes[f.Inode-1]
	in.Watched = in.Watched || f.Lease != nil // no other file will do
	if f.Flags&unix.O_PATH == 0 {
		if err := s.startSync(in, f.own, func() (int, error) { return s.copyOf(f) }); err != nil {
			return err
		}
	}
	if in.Unlinked {
		return s.checkUnshared(f.Inode, f.inode)
	}
	return nil
}

func reopenFile(r *Restorer, f *File) (int, error) {
	if fd, has := r.mapped[f]; has {
		return fd, nil
	}
	if f.Inode == 0 || r.found[f.Inode-1] < 0 {
		return reopenStream(r, f)
	}
	fd, err := r.reopenToUse(f.Inode, int(f.Flags))
	if err == nil {
		err = r.checkSize(f, fd)
	}
	if err == nil && f.Offset != 0 {
		_, err = unix.Seek(fd, f.Offset, io.SeekStart)
	}
	return fd, err
}

// checkSize fails if a restarted process would write beyond the end of a file that has shrunk since the checkpoint.
// Its earlier output would read as zeros. It warns if the process appends to a file that has grown.
func (r *Restorer) checkSize(f *File, fd int) error {
	in := r.Inodes[f.Inode-1]
	if r.move != nil || r.repeats || !in.regular() || in.Unlinked || f.Flags&unix.O_ACCMODE == unix.O_RDONLY {
		return nil
	}
	var st unix.Stat_t
	switch err, appends := unix.Fstat(fd, &st), f.Flags&unix.O_APPEND != 0; {
	case err != nil:
		return err
	case !appends && st.Size < min(f.Offset, in.Size):
		return fmt.Errorf("%s has shrunk from %d to %d bytes since the checkpoint; restore its content", in.Path,
			in.Size, st.Size)
	case appends && st.Size > in.Size && r.Warn != nil:
		r.Warn(fmt.Sprintf("%s has grown from %d to %d bytes since the checkpoint; the job may append the same "+
			"output again", in.Path, in.Size, st.Size))
	}
	return nil
}
