package persist

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

type direction int

const (
	reading direction = iota
	writing
)

// The methods of a transfer.
const (
	idle     = iota
	bySplice // the staging pipe shows the result
	byCall   // read(2) or write(2), whose result is lost if the daemon is killed in the call
)

// transfer describes a read or write of a caller's standard stream.
type transfer struct {
	method  int
	discard bool  // it reads data that has already been sent
	size    int   // bytes that were put in the staging pipe for writing
	offset  int64 // of the file before a transfer byCall; -1 if the file has none
}

// complete applies the result of a transfer.
func (s *callerState) complete(d direction, n int, eof bool) {
	switch s.transfers[d].method = idle; {
	case d == writing:
		s.written += n
	case s.transfers[d].discard:
		s.Peeked -= int32(n)
	default:
		s.unsent, s.unsentEOF = n, eof
	}
}

// transfer reads or writes once. b is part of mem.
func (c *Caller) transfer(d direction, fd int, b []byte, discard bool) (n int, err error) {
	offset, _ := unix.Seek(fd, 0, io.SeekCurrent)
	if offset >= 0 { // splice(2) does not lock an offset that other processes share
		return c.call(d, fd, b, discard, offset)
	}
	kind := statOf(fd).Mode & unix.S_IFMT
	switch err = unix.EINVAL; {
	case !spliceable(d, fd, kind):
	case d == reading:
		n, err = c.spliceIn(fd, len(b), discard)
	case kind == unix.S_IFIFO && len(b) <= sys.PipeBuffer/2 && sys.Unread(fd) > 0:
		return c.appendToPipe(fd, b)
	default:
		n, err = c.spliceOut(fd, b)
	}
	if n > 0 || !errors.Is(err, unix.EINVAL) {
		return n, err
	}
	return c.call(d, fd, b, discard, offset)
}

// appendToPipe writes a few bytes to a pipe that has data. splice(2) never appends to a buffer, so 16 short lines
// would fill the pipe. It fails with EAGAIN rather than wait inside the call.
func (c *Caller) appendToPipe(fd int, b []byte) (int, error) {
	if sys.Events(fd, unix.POLLOUT) == 0 { // the last buffer may still have room
		own, err := unix.Open(fmt.Sprint("/proc/self/fd/", fd), unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err == nil {
			defer func() { _ = unix.Close(own) }()
			fd = own
		}
	}
	return c.call(writing, fd, b, false, -1)
}

// call makes a transfer byCall.
func (c *Caller) call(d direction, fd int, b []byte, discard bool, offset int64) (n int, err error) {
	c.config.Calls.RLock()
	defer c.config.Calls.RUnlock()
	c.update(func(s *callerState) { s.transfers[d] = transfer{method: byCall, discard: discard, offset: offset} })
	if d == reading {
		n, err = unix.Read(fd, b)
	} else {
		n, err = unix.Write(fd, b)
	}
	c.update(func(s *callerState) { s.complete(d, max(n, 0), n == 0) })
	return max(n, 0), err
}

// spliceable reports whether splice(2) treats a file without an offset as read(2) or write(2) does. It does not keep
// message boundaries, it stops at TCP's urgent mark, and it reads a FUSE stream through the page cache.
func spliceable(d direction, fd int, kind uint16) bool {
	if kind == unix.S_IFSOCK {
		domain, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
		socketType, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
		return socketType == unix.SOCK_STREAM && (d == writing || domain == unix.AF_UNIX)
	}
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	return (kind == unix.S_IFIFO || kind == unix.S_IFCHR) && flags&unix.O_DIRECT == 0 &&
		(d == reading || flags&unix.O_ACCMODE != unix.O_RDONLY)
}

// statOf returns the cached type of a file, which is zero after an error.
func statOf(fd int) (x unix.Statx_t) {
	_ = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &x)
	return x
}

// Unwritten returns the number of data bytes in the current frame that have not been written.
func (c *Caller) Unwritten() int {
	s := c.state()
	return max(s.frameSize-protocol.HeadSize-s.written, 0)
}

// Write is like write(2) for the unwritten data of the current frame.
func (c *Caller) Write(fd int) (int, error) {
	s := c.state()
	if s.frameSize == 0 || !c.retain() {
		return 0, os.ErrClosed
	}
	defer c.release()
	return c.transfer(writing, fd, c.mem[frameAt:][protocol.HeadSize+s.written:s.frameSize], false)
}

// Read is like sys.Read for the input. The data or EOF must be sent with SendInput before the next read. A nil Caller
// reads without a journal.
func (c *Caller) Read(fd int, b []byte) (int, error) { return c.read(fd, b, false) }

// Discard is like Read for input that was peeked at and has already been sent.
func (c *Caller) Discard(fd int, b []byte) (int, error) { return c.read(fd, b, true) }

func (c *Caller) read(fd int, b []byte, discard bool) (int, error) {
	if c == nil {
		return sys.Read(fd, b)
	} else if !c.retain() {
		return 0, os.ErrClosed
	}
	defer c.release()
	buf := c.mem[readAt:][:min(len(b), protocol.MaxData)]
	for {
		if n, err := c.transfer(reading, fd, buf, discard); !errors.Is(err, unix.EINTR) {
			return copy(b, buf[:n]), err
		}
	}
}

// SendInput calls send, which sends one KindStdin or KindStdinEOF frame while no other frame can be sent. peeked
// reports whether the data is still in the input pipe. A nil Caller only calls send.
func (c *Caller) SendInput(peeked bool, send func()) {
	if c != nil {
		c.whileSending(func(s *callerState, frame []byte) {
			n := len(frame) - protocol.HeadSize
			s.Input, s.Ended = s.Input+uint64(n), protocol.Kind(frame[0]) == protocol.KindStdinEOF
			if s.unsent, s.unsentEOF = 0, false; peeked {
				s.Peeked = int32(n)
			}
		})
		defer c.whileSending(nil)
	}
	send()
}

func (c *Caller) whileSending(f func(*callerState, []byte)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sending = f
}

// Unsent returns the input that the previous daemon read but did not send.
func (c *Caller) Unsent() (data []byte, eof bool) {
	s := c.state()
	return bytes.Clone(c.mem[readAt:][:s.unsent]), s.unsentEOF
}

// Rewind calls seek, which puts back all input that the command has not consumed. A nil Caller only calls seek.
func (c *Caller) Rewind(seek func()) {
	if c != nil {
		c.update(func(s *callerState) { s.Busy++ })
		defer c.update(func(s *callerState) { s.Busy, s.Input, s.unsent, s.Ended = s.Busy-1, s.Consumed, 0, true })
	}
	seek()
}

// Settle completes the transfers during which the previous daemon died, given the standard streams. It reports whether
// all their results are known.
func (c *Caller) Settle(streams [3]*os.File) bool {
	output := streams[1]
	if protocol.Kind(c.mem[frameAt]) == protocol.KindStderr {
		output = streams[2]
	}
	known := c.settle(reading, streams[0]) && c.settle(writing, output) && c.state().migration.returned <= returnedSize
	if len(c.files) == callerFiles && known {
		stage, _ := c.stage(writing)
		empty(stage[0], sys.Unread(stage[0]))
	}
	return known
}

func (c *Caller) settle(d direction, f *os.File) (known bool) {
	n := 0
	switch t := c.state().transfers[d]; {
	case t.method == idle:
		return true
	case t.method == bySplice:
		n, known = c.spliced(d, t)
	case t.offset >= 0:
		_ = sys.Control(f, func(fd int) error { known = undo(d, fd, t.offset); return nil })
	}
	if known {
		c.update(func(s *callerState) { s.complete(d, n, false) })
	}
	return known
}

// undo reports whether a transfer that started at offset can be repeated. A write that may have moved the offset
// cannot, because another process that shares the open file may have moved it instead.
func undo(d direction, fd int, offset int64) bool {
	if x := statOf(fd); x.Mode&unix.S_IFMT != unix.S_IFREG {
		return x.Mode&unix.S_IFMT == unix.S_IFCHR && x.Rdev_major == 1 && x.Rdev_minor == 3 // /dev/null
	}
	now, err := unix.Seek(fd, 0, io.SeekCurrent)
	if err == nil && d == reading && now > offset && now <= offset+protocol.MaxData {
		now, err = unix.Seek(fd, offset, io.SeekStart)
	}
	return err == nil && now == offset
}
