package image

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// A pipe is one that no other process has. Values are its inode and its capacity; the first of its files has what is
// in it as Data, or if it is of kindPackets as Pieces.
const kindPackets = "packets"

func isPipe(f *openFile) bool { return f.stat.Mode&unix.S_IFMT == unix.S_IFIFO }

func describePipe(s *Snapshot, f *openFile) error {
	holders := s.others.holders(f.link, f.inode)
	if !strings.HasPrefix(f.link, "pipe:") {
		holders = slices.DeleteFunc(slices.Clone(holders), func(h holder) bool { return !h.isEnd() })
	}
	switch {
	case !strings.HasPrefix(f.link, "pipe:") && s.InJob() && !s.savesJob():
		if len(holders) > 0 { // most writers close it at once
			return fmt.Errorf("%w; %w", sharedWith(holders[0].pid), socket.ErrBusy)
		}
		return s.describeFifo(f)
	case len(holders) > 0:
		return s.leavePipe(f, sharedWith(holders[0].pid))
	case !strings.HasPrefix(f.link, "pipe:"):
		return s.leavePipe(f, errors.New("a fifo cannot be saved"))
	case s.endUnseen(f):
		return s.leavePipe(f, errors.New("cannot find the other end of the pipe"))
	}
	if s.packets(f) {
		f.Kind = kindPackets
	}
	size, err := unix.FcntlInt(uintptr(f.own), unix.F_GETPIPE_SZ, 0)
	f.Values = []uint64{f.stat.Ino, uint64(size)}
	if err != nil || slices.ContainsFunc(s.Files, func(o *File) bool {
		return o.Kind == f.Kind && o.Values[0] == f.stat.Ino
	}) {
		return err
	}
	if f.Pieces, err = sys.PeekPipe(f.own); f.Kind != kindPackets {
		f.Data, f.Pieces = slices.Concat(f.Pieces...), nil
	}
	return err
}

// packets reports whether those are written to a pipe: by this end, or for it.
func (s *Snapshot) packets(f *openFile) bool {
	direct := func(o *openFile) bool { return o.link == f.link && o.Flags&unix.O_DIRECT != 0 }
	return slices.ContainsFunc(s.open, direct) ||
		f.mode() == unix.O_RDONLY && slices.ContainsFunc(s.others.holders(f.link, f.inode), func(h holder) bool {
			flags, _ := h.flags()
			return flags&unix.O_DIRECT != 0
		})
}

// leavePipe is for one that cannot be taken whole, for a reason.
func (s *Snapshot) leavePipe(f *openFile, why error) error {
	if s.InJob() && !s.savesJob() {
		return why
	}
	if !s.packets(f) && f.asStream(why) == nil {
		return nil
	}
	sharer := s.sharer(f)
	if sharer != 0 && f.mode() != unix.O_WRONLY { // a relay would read what is for that
		return sharedWith(sharer)
	}
	return s.leave(f, sharer == 0, why)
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

func reopenPipe(r *Restorer, f *File) (fd int, err error) {
	ends, made := r.pairs[f.Values[0]]
	if !made {
		if ends, err = sys.Pipe(int(f.Values[1])); err != nil {
			return -1, err
		}
		r.pairs[f.Values[0]], r.opened = ends, append(r.opened, ends[:]...)
		err = unix.Fchown(ends[0], int(r.Credentials.Users[3]), int(r.Credentials.Groups[3]))
	}
	if err == nil && len(f.Pieces)+len(f.Data) > 0 {
		err = r.fillPipe(ends[0], f)
	}
	if err == nil {
		fd, err = r.pipeEnd(ends, f)
	}
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFL, int(f.Flags))
	}
	return fd, err
}

// fillPipe writes through an end of its own, because the process may already have the original one.
func (r *Restorer) fillPipe(pipe int, f *File) error {
	fd, err := r.openAgain(pipe, unix.O_WRONLY|unix.O_NONBLOCK)
	flags := unix.O_NONBLOCK
	if f.Kind == kindPackets {
		flags |= unix.O_DIRECT
	}
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFL, flags)
	}
	for _, piece := range append(f.Pieces, f.Data) {
		if err == nil && len(piece) > 0 {
			_, err = unix.Write(fd, piece)
		}
	}
	return err
}

// pipeEnd returns an open file description for f. Only those of pipe(2) can lack O_LARGEFILE, which open(2) adds
// (force_o_largefile in fs/open.c) and F_SETFL cannot clear.
func (r *Restorer) pipeEnd(ends [2]int, f *File) (int, error) {
	const largeFile = 0o100000 // unix.O_LARGEFILE is 0
	if mode := f.mode(); f.Flags&(largeFile|unix.O_PATH) == 0 && mode < len(ends) && !r.givenEnds[ends[mode]] {
		r.givenEnds[ends[mode]] = true
		return ends[mode], nil
	}
	return r.openAgain(ends[0], int(f.Flags)&^unix.O_DIRECT)
}
