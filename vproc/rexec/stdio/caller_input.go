package stdio

import (
	"errors"
	"io"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// SenderConfig connects a Sender to its caller.
type SenderConfig struct {
	Reader  io.Reader    // the input, or nil if there is none
	File    *os.File     // Reader, if it is a file
	Term    *RawTerminal // nil unless the command's stdin and stdout are a terminal
	Credit  *Credit
	Journal *persist.Caller // nil unless rexecd runs the caller

	Wanted  chan struct{}   // if not nil, no input is sent until this channel receives a value
	Closing <-chan struct{} // closed when the caller ends

	Write      func(b []byte, peeked bool) error // sends a frame; see persist.Caller.SendInput
	Foreground func(*os.File) bool               // reports whether the caller is in a terminal's foreground
	AsUser     func(func())                      // runs a function with the caller's credentials
	Record     func(func(*protocol.Progress))    // updates the caller's journal
	Abandoned  func() bool                       // reports whether other processes may be using the input by now
	Fail       func(error)                       // ends the caller, if input would be lost
}

// Sender sends a caller's standard input to the command.
type Sender struct {
	SenderConfig
	wake  *os.File // read end of a pipe that becomes readable at Stop
	end   *os.File // write end
	tty   bool
	pipe  *peeker     // set if the input is a pipe whose data can stay there until the command reads it
	peeks atomic.Bool // pipe is set or not yet determined; for other goroutines
	Done  chan struct{}

	// The state that the previous rexecd has left.
	saved    protocol.Progress
	reserved int // credit for the input that it has not sent
}

const (
	inputBuffer      = protocol.MaxData
	inputPoll        = 50 * time.Millisecond  // how often to check whether the input may be read
	stuckReadTimeout = 100 * time.Millisecond // for a read that blocks because another process took the input
)

// NewSender returns a Sender. Call Run to start it.
func NewSender(c SenderConfig) (*Sender, error) {
	in := &Sender{SenderConfig: c, Done: make(chan struct{})}
	if c.Journal != nil {
		in.saved, in.reserved = c.Journal.Progress(), c.Journal.MaxUnsent()
		c.Credit.reserve(in.reserved)
	}
	if c.File == nil {
		return in, nil
	}
	in.tty = pty.IsTerminal(c.File)
	in.peeks.Store(!in.tty)
	var err error
	in.wake, in.end, err = os.Pipe()
	return in, err
}

// Stop ends Run. A blocked read is abandoned. That happens only if another process took the input between poll and
// read, or if the input is not a file.
func (in *Sender) Stop() {
	poll.Wake(in.Wanted)
	if in.end != nil {
		_ = in.end.Close()
	}
}

// Run sends input until EOF or Stop.
func (in *Sender) Run() {
	go func() {
		defer close(in.Done)
		if in.Reader != nil {
			in.AsUser(in.copy)
		}
	}()
	select {
	case <-in.Done:
	case <-in.Closing:
		select {
		case <-in.Done:
		case <-time.After(stuckReadTimeout):
			return // wake stays open for the abandoned goroutine
		}
	}
	if in.wake != nil {
		_ = in.wake.Close()
	}
}

// copy sends the input until EOF. Data that the command does not read remains available to the next program if it is
// in a regular file or near the start of a pipe.
func (in *Sender) copy() {
	if in.File != nil && !in.tty {
		in.pipe = newPeeker(in.File)
		in.peeks.Store(in.pipe != nil)
	}
	defer in.rewind()
	if in.Wanted != nil && !in.tty {
		<-in.Wanted
		in.Record(func(p *protocol.Progress) { p.Wanted = p.Wanted || !poll.Closed(in.Closing) })
	}
	if in.saved.Ended || in.saved.Peeked > 0 && in.pipe != nil && !in.skip(int(in.saved.Peeked)) ||
		!in.sendUnsent() {
		return
	}
	buf := make([]byte, protocol.HeadSize+firstBuffer)
	for {
		if in.File != nil && !in.await() {
			return
		}
		n := in.Credit.acquire(inputBuffer)
		if n == 0 {
			return
		}
		if room := min(n, inputBuffer); room > len(buf)-protocol.HeadSize {
			buf = make([]byte, protocol.HeadSize+room)
		}
		room := min(n, len(buf)-protocol.HeadSize)
		look := in.pipe != nil && in.pipe.locked
		got, err := in.get(buf[protocol.HeadSize:protocol.HeadSize+room], look)
		got = max(got, 0)
		in.Credit.release(n - got)
		protocol.PutHead(buf, protocol.KindStdin, got)
		if more := in.send(buf[:protocol.HeadSize+got], look, err); look && !in.skip(got) || !more {
			return
		}
	}
}

// sendUnsent sends the input that the previous rexecd has read. It reports whether more may be sent.
func (in *Sender) sendUnsent() bool {
	data, eof, err := in.Journal.Unsent()
	if in.Credit.release(in.reserved - len(data)); eof {
		err = io.EOF
	}
	return in.send(protocol.Frame(protocol.KindStdin, data...), false, err)
}

// send sends a KindStdin frame unless it is empty, and then EOF if the read has failed. It reports whether more may be
// sent.
func (in *Sender) send(frame []byte, peeked bool, readErr error) bool {
	if in.losesData(readErr) { // the command must not see a false EOF
		in.Fail(readErr)
		return false
	}
	if len(frame) > protocol.HeadSize && in.Write(frame, peeked) != nil {
		return false
	}
	if readErr != nil {
		_ = in.Write(protocol.Frame(protocol.KindStdinEOF), false) // the reader notices a lost link
	}
	return readErr == nil
}

// losesData reports whether the input may continue after a read error. Other errors must not end the caller, because
// the command may never read: a directory or a write-only file has no input, and a socket may have lost its peer.
func (in *Sender) losesData(err error) bool {
	e, failed := errors.AsType[unix.Errno](err)
	if !failed || in.File == nil || e == unix.EBADF || e == unix.EINTR {
		return errors.Is(err, persist.ErrUnknown)
	}
	info, err := in.File.Stat() // it fails if the file system does
	return err != nil || info.Mode().IsRegular() || info.Mode().Type() == os.ModeDevice
}

// skip waits for the command to read the bytes that were sent, and removes those that it read from the pipe. It
// reports whether to continue.
func (in *Sender) skip(sent int) bool {
	left, over := in.Credit.drain()
	if in.Abandoned() {
		return false
	}
	in.pipe.skip(sent-left, in.Journal.Discard)
	in.pipe.unlock()
	in.Record(func(p *protocol.Progress) { p.Peeked = 0 })
	return !over
}

// get reads or peeks at the input.
func (in *Sender) get(b []byte, look bool) (int, error) {
	if !look {
		return in.read(b)
	}
	n, err := in.pipe.peek(b)
	if errors.Is(err, unix.EAGAIN) {
		return 0, nil
	}
	return n, err
}

// Exact reports whether all input that the command has not read remains available to the next program.
func (in *Sender) Exact() bool {
	if in.File == nil {
		return in.Reader == nil
	}
	info, err := in.File.Stat()
	return err == nil && info.Mode().IsRegular() || in.peeks.Load() && in.Credit.exact()
}

// rewind closes the peeker, and seeks a regular file back to where the command stopped reading.
func (in *Sender) rewind() {
	if in.pipe != nil {
		in.pipe.close()
	}
	if in.File == nil {
		return
	}
	if info, err := in.File.Stat(); err != nil || !info.Mode().IsRegular() {
		return
	}
	if left, _ := in.Credit.drain(); left > 0 && !in.Abandoned() {
		in.Journal.Rewind(in.File, left)
	}
}

// read reads once.
func (in *Sender) read(b []byte) (int, error) {
	if in.File == nil {
		return in.Reader.Read(b)
	}
	n := 0
	// Other processes share the file's flags, so they must not be changed.
	err := sys.Control(in.File, func(fd int) (err error) { n, err = in.Journal.Read(fd, b); return err })
	switch {
	case errors.Is(err, unix.EAGAIN): // another process took the input
		return 0, nil
	case err == nil && n == 0:
		return 0, io.EOF
	}
	return n, err
}

// await waits for input that may be read. It returns false after Stop.
func (in *Sender) await() bool {
	for {
		mine := in.mayRead()
		if !mine && in.Term != nil {
			select {
			case <-in.Term.entered:
				continue
			case <-in.Closing:
				return false
			}
		}
		events, timeout := int16(unix.POLLIN), -1
		if in.tty && in.Term == nil {
			timeout = int(inputPoll / time.Millisecond) // to recheck the foreground process group
		}
		if !mine {
			events = 0
		}
		var stop, ready bool
		err := sys.Control(in.File, func(fd int) error {
			wake := int(in.wake.Fd())
			fds := []unix.PollFd{{Fd: int32(wake), Events: unix.POLLIN}, {Fd: int32(fd), Events: events}}
			if !mine {
				fds = fds[:1] // a hang-up would be reported again and again
			}
			_, err := unix.Poll(fds, timeout)
			stop = fds[0].Revents != 0
			ready = err == nil && mine && fds[1].Revents != 0
			return nil
		})
		if err != nil || stop {
			return false
		}
		if ready && in.mayRead() && in.lockPipe() {
			return true
		}
	}
}

// lockPipe takes the lock for peeking, if it is needed. If another caller has the lock, it pauses and returns false.
func (in *Sender) lockPipe() bool {
	if in.pipe == nil || !in.Credit.exact() || in.pipe.lock() {
		return true
	}
	select {
	case <-time.After(inputPoll):
	case <-in.Closing:
	}
	return false
}

// mayRead reports whether the input belongs to the command. Terminal input does while the caller is in the foreground.
// If the command has no terminal, the terminal must also be in canonical mode; otherwise a pager or editor in the same
// pipeline is using it.
func (in *Sender) mayRead() bool {
	switch {
	case !in.tty:
		return true
	case in.Term != nil:
		return in.Term.readable()
	}
	if !in.Foreground(in.File) {
		return false
	}
	modes, err := pty.Modes(in.File)
	return err == nil && modes.Lflag&unix.ICANON != 0
}
