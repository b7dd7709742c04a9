package persist

import (
	"bytes"
	"errors"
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
	typing // reading the controlling terminal of a command whose streams are redirected
	directions
)

// MaxTyped is the size of a terminal's input buffer.
const MaxTyped = 4 << 10

// The methods of a transfer.
const (
	idle     = iota
	bySplice // the staging pipe shows the result
	byCall   // read(2) or write(2), whose result is lost if the daemon is killed in the call
	byWorker // the same in a sys.Worker, which records the result
	bySeek   // lseek(2), which puts input back
)

// transfer describes a read or write of a caller's standard stream.
type transfer struct {
	method  int
	discard bool  // it reads data that has already been sent, or writes that of an earlier frame
	size    int   // bytes to transfer; not set for byCall or for reading bySplice
	offset  int64 // of the file before the transfer, unless that is bySplice; -1 if the file has none
}

// complete applies the result of a transfer.
func (s *callerState) complete(d direction, n int, eof bool) {
	switch s.transfers[d].method = idle; {
	case d == writing:
		s.written += n
	case d == typing:
		s.typed, s.typedEOF = n, eof
	case s.transfers[d].discard:
		s.Peeked -= int32(n)
	default:
		s.unsent, s.unsentEOF = n, eof
	}
}

// transfer reads or writes once. b is part of mem.
func (c *Caller) transfer(d direction, fd int, b []byte, discard bool) (n int, err error) {
	if c.delegated(d) {
		return c.awaitWorker(d, fd)
	}
	offset, _ := unix.Seek(fd, 0, io.SeekCurrent)
	stat := statOf(fd)
	kind := stat.Mode & unix.S_IFMT
	switch err = unix.EINVAL; {
	case isNull(&stat), d == reading && kind == unix.S_IFREG && offset >= 0: // see undo
		return c.call(d, fd, b, discard, offset)
	case offset >= 0: // splice(2) does not lock an offset that other processes share
	case d == typing, !spliceable(d, fd, kind):
	case d == reading:
		n, err = c.spliceIn(fd, len(b), discard)
	case kind == unix.S_IFIFO && len(b) <= sys.PipeBuffer/2 && sys.Unread(fd) > 0:
		// splice(2) never appends to a buffer, so 16 short lines would fill the pipe.
	default:
		n, err = c.spliceOut(fd, b)
	}
	if n > 0 || !errors.Is(err, unix.EINVAL) {
		return n, err
	} else if discard { // the staging pipes could not be created
		return c.call(d, fd, b, discard, offset)
	}
	return c.delegate(d, fd, b, offset)
}

// call makes a transfer byCall.
func (c *Caller) call(d direction, fd int, b []byte, discard bool, offset int64) (n int, err error) {
	c.config.Calls.RLock()
	defer c.config.Calls.RUnlock()
	c.update(func(s *callerState) { s.transfers[d] = transfer{method: byCall, discard: discard, offset: offset} })
	if d != writing {
		n, err = unix.Read(fd, b)
	} else {
		n, err = unix.Write(fd, b)
	}
	c.update(func(s *callerState) { s.complete(d, max(n, 0), n == 0) })
	return max(n, 0), err
}

// spliceable reports whether splice(2) treats a file without an offset as read(2) or write(2) does. It does not keep
// message boundaries, it stops at TCP's urgent mark, and it reads a FUSE stream through the page cache. A ^D leaves
// no trace in the staging pipe.
func spliceable(d direction, fd int, kind uint16) bool {
	if kind == unix.S_IFSOCK {
		domain, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
		socketType, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
		return socketType == unix.SOCK_STREAM && (d == writing || domain == unix.AF_UNIX)
	}
	if kind == unix.S_IFCHR && d == reading {
		if modes, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil && modes.Lflag&unix.ICANON != 0 {
			return false
		}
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

// isNull reports whether a file is /dev/null.
func isNull(x *unix.Statx_t) bool {
	return x.Mode&unix.S_IFMT == unix.S_IFCHR && x.Rdev_major == 1 && x.Rdev_minor == 3
}

// Unwritten returns the number of data bytes in the current frame that have not been written.
func (c *Caller) Unwritten() int {
	s := c.state()
	return max(s.frameSize-protocol.HeadSize-s.written, 0)
}

// Write is like write(2) for the unwritten data of the current frame. After EINTR the write may continue; the next
// call then waits for it.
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
func (c *Caller) Read(fd int, b []byte) (int, error) { return c.read(reading, fd, b, false) }

// Discard is like Read for input that was peeked at and has already been sent.
func (c *Caller) Discard(fd int, b []byte) (int, error) { return c.read(reading, fd, b, true) }

// ReadTyped is like Read for the controlling terminal. The data or EOF must be sent in one KindTTYInput frame.
func (c *Caller) ReadTyped(fd int, b []byte) (int, error) { return c.read(typing, fd, b, false) }

func (c *Caller) read(d direction, fd int, b []byte, discard bool) (int, error) {
	if c == nil {
		return sys.Read(fd, b)
	} else if !c.retain() {
		return 0, os.ErrClosed
	}
	defer c.release()
	buf := c.mem[readAt:][:min(len(b), protocol.MaxData)]
	if d == typing {
		buf = c.mem[typedAt:][:min(len(b), MaxTyped)]
	}
	for {
		if n, err := c.transfer(d, fd, buf, discard); !errors.Is(err, unix.EINTR) {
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

// MaxUnsent returns an upper limit for the size of Unsent's data, without waiting.
func (c *Caller) MaxUnsent() int {
	if c.delegated(reading) {
		return c.state().transfers[reading].size
	}
	return c.state().unsent
}

// Unsent returns the input that the previous daemon read but did not send. It waits for a read that is still running.
// c may be nil.
func (c *Caller) Unsent() (data []byte, eof bool, err error) { return c.unsent(reading) }

// UnsentTyped is like Unsent for the controlling terminal.
func (c *Caller) UnsentTyped() (data []byte, eof bool, err error) { return c.unsent(typing) }

func (c *Caller) unsent(d direction) (data []byte, eof bool, err error) {
	if c == nil || !c.retain() {
		return nil, false, nil
	}
	defer c.release()
	for c.delegated(d) {
		if _, err := c.awaitWorker(d, -1); errors.Is(err, ErrUnknown) { // a failed read is repeated
			return nil, false, err
		}
	}
	s := c.state()
	if d == typing {
		return bytes.Clone(c.mem[typedAt:][:s.typed]), s.typedEOF, nil
	}
	return bytes.Clone(c.mem[readAt:][:s.unsent]), s.unsentEOF, nil
}

// Rewind puts back the n bytes of a regular file that the command has not consumed, and ends the input. c may be nil.
func (c *Caller) Rewind(f *os.File, n int) {
	if c != nil {
		offset, _ := f.Seek(0, io.SeekCurrent)
		c.update(func(s *callerState) {
			s.transfers[reading] = transfer{method: bySeek, size: n, offset: offset}
			s.Input, s.unsent, s.Ended = s.Consumed, 0, true
		})
		defer c.update(func(s *callerState) { s.transfers[reading].method = idle })
	}
	_, _ = f.Seek(-int64(n), io.SeekCurrent)
}

// Settle completes the transfers during which the previous daemon died, given the standard streams. It reports whether
// all their results are known. Those of workers may block, and are left to Write, Unsent and UnsentTyped.
func (c *Caller) Settle(streams [3]*os.File) bool {
	output := streams[1]
	if protocol.Kind(c.mem[frameAt]) == protocol.KindStderr {
		output = streams[2]
	}
	known := c.settle(reading, streams[0]) && c.settle(writing, output) && c.settle(typing, nil) &&
		c.state().migration.returned <= returnedSize
	if len(c.files) == callerFiles && known {
		stage, _ := c.stage(writing)
		empty(stage[0], sys.Unread(stage[0]))
	}
	return known
}

func (c *Caller) settle(d direction, f *os.File) (known bool) {
	n := 0
	switch t := c.state().transfers[d]; {
	case t.method == idle, t.method == byWorker:
		return true
	case t.method == bySeek:
		if now, _ := f.Seek(0, io.SeekCurrent); now == t.offset {
			_, _ = f.Seek(-int64(t.size), io.SeekCurrent)
		}
		known = true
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
		return isNull(&x)
	}
	now, err := unix.Seek(fd, 0, io.SeekCurrent)
	if err == nil && d == reading && now > offset && now <= offset+protocol.MaxData {
		now, err = unix.Seek(fd, offset, io.SeekStart)
	}
	return err == nil && now == offset
}
