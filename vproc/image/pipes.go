package image

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// A pipe is one that no other process has. Values are its inode and its capacity; the first of its files has what is
// in it as Data.

func isPipe(f *openFile) bool { return f.stat.Mode&unix.S_IFMT == unix.S_IFIFO }

func describePipe(s *Snapshot, f *openFile) error {
	if holders := s.others.files[f.link]; len(holders) > 0 {
		return f.asStream(sharedWith(holders[0].pid))
	}
	if !strings.HasPrefix(f.link, "pipe:") || f.Flags&unix.O_DIRECT != 0 {
		return f.asStream(errors.New("a fifo, or a pipe of packets, cannot be taken along"))
	}
	if s.endUnseen(f) {
		return f.asStream(errors.New("its other end is out of sight"))
	}
	size, err := unix.FcntlInt(uintptr(f.own), unix.F_GETPIPE_SZ, 0)
	f.Values = []uint64{f.stat.Ino, uint64(size)}
	if err == nil && !slices.ContainsFunc(s.Files, func(o *File) bool {
		return o.Kind == f.Kind && o.Values[0] == f.stat.Ino
	}) {
		f.Data, err = peek(f.own, size)
	}
	return err
}

// endUnseen reports whether the other end is open, though not by this process: then by one of another PID namespace,
// or on its way through a socket.
func (s *Snapshot) endUnseen(f *openFile) bool {
	p := []unix.PollFd{{Fd: int32(f.own)}}
	if n, _ := unix.Poll(p, 0); n == 1 || f.mode() == unix.O_RDWR { // POLLHUP or POLLERR
		return false
	}
	return !slices.ContainsFunc(s.open, func(o *openFile) bool { return o.link == f.link && o.mode() != f.mode() })
}

// peek is what is in a pipe of a capacity, and stays there.
func peek(fd, size int) ([]byte, error) {
	n, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
	if err != nil || n == 0 {
		return nil, err
	}
	from, err := unix.Open(ownLink(fd), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(from) }()
	ends, err := newPipe(size)
	if err != nil {
		return nil, err
	}
	defer func() { _, _ = unix.Close(ends[0]), unix.Close(ends[1]) }()
	if _, err := unix.Tee(from, ends[1], n, unix.SPLICE_F_NONBLOCK); err != nil {
		return nil, err
	}
	data := make([]byte, n)
	if got, err := unix.Read(ends[0], data); got != n {
		return nil, cmp.Or(err, errors.New("it has packets"))
	}
	return data, nil
}

func newPipe(size int) (ends [2]int, err error) {
	if err = unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		return ends, err
	}
	if _, err = unix.FcntlInt(uintptr(ends[0]), unix.F_SETPIPE_SZ, size); err != nil {
		_, _ = unix.Close(ends[0]), unix.Close(ends[1])
	}
	return ends, err
}

func reopenPipe(r *Restorer, f *File) (fd int, err error) {
	ends, made := r.pipes[f.Values[0]]
	if !made {
		if ends, err = newPipe(int(f.Values[1])); err != nil {
			return -1, err
		}
		r.pipes[f.Values[0]], r.opened = ends, append(r.opened, ends[:]...)
		err = unix.Fchown(ends[0], int(r.Credentials.Users[3]), int(r.Credentials.Groups[3]))
	}
	if err == nil && len(f.Data) > 0 {
		_, err = unix.Write(ends[1], f.Data)
	}
	if err != nil {
		return -1, err
	}
	return r.openAgain(ends[0], int(f.Flags))
}
