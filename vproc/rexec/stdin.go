package rexec

import (
	"errors"
	"io"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/pty"
	"ssi/internal/sys"
)

// screen is this process's terminal while the command has one.
type screen struct {
	f          *os.File
	foreground func(*os.File) bool
	modes      unix.Termios  // as found
	raw        atomic.Bool   // it is raw, and may be read
	entered    chan struct{} // of capacity 1: it was made raw
	moved      chan struct{} // of capacity 1: somebody took it from this process, which was not stopped for that
}

// newScreen wraps terminal f, which has the given modes. foreground reports whether the caller is in its foreground.
func newScreen(f *os.File, modes unix.Termios, foreground func(*os.File) bool) *screen {
	return &screen{f: f, foreground: foreground, modes: modes,
		entered: make(chan struct{}, 1), moved: make(chan struct{}, 1)}
}

// enter makes the terminal raw, if this process is in the foreground.
func (t *screen) enter() bool {
	if !t.foreground(t.f) { // changing it, or reading, would stop this process
		t.raw.Store(false)
		return false
	}
	if pty.SetModes(t.f, pty.Raw(t.modes)) != nil {
		return false
	}
	t.raw.Store(true)
	wake(t.entered)
	return true
}

// readable reports whether reading the terminal would neither stop this process
// nor take the input of another.
func (t *screen) readable() bool {
	if !t.raw.Load() {
		return false
	}
	if !t.foreground(t.f) {
		wake(t.moved)
		return false
	}
	return true
}

// restore gives the terminal back as it was found.
func (t *screen) restore() {
	if t.raw.Swap(false) && t.foreground(t.f) {
		_ = pty.SetModes(t.f, &t.modes)
	}
}

// stdinConfig connects a Sender to its caller.
type stdinConfig struct {
	reader io.Reader // the input, or nil if there is none
	file   *os.File  // Reader, if it is a file
	term   *screen   // nil unless the command's stdin and stdout are a terminal
	credit *credit
	before progress // the state from which a restarted rexecd resumes

	wanted  chan struct{}   // if not nil, no input is sent until this channel receives a value
	leaving <-chan struct{} // closed when the caller ends

	write      func(frame []byte)    // sends a frame to the command
	foreground func(*os.File) bool   // reports whether the caller is in a terminal's foreground
	asUser     func(func())          // runs a function with the caller's credentials
	note       func(func(*progress)) // updates the caller's journal
	abandoned  func() bool           // reports whether other processes may be using the input by now
}

// stdin sends this process's input to the command.
type stdin struct {
	stdinConfig
	wake  *os.File // read end: becomes readable when sending shall stop
	end   *os.File // write end
	tty   bool
	pipe  *peeker     // of a pipe whose bytes are left where they are until the command took them; or nil
	peeks atomic.Bool // for other goroutines: it has that, or is yet to see
	done  chan struct{}
}

const (
	inputBuffer = maxData
	heldTime    = 50 * time.Millisecond  // how often to look whether the terminal may be read
	stuckTime   = 100 * time.Millisecond // for a read that another reader of the terminal forestalled
)

// newStdin returns a Sender. Call Run to start it.
func newStdin(c stdinConfig) (*stdin, error) {
	in := &stdin{stdinConfig: c, done: make(chan struct{})}
	if c.file == nil {
		return in, nil
	}
	in.tty = pty.IsTerminal(c.file)
	in.peeks.Store(!in.tty)
	var err error
	in.wake, in.end, err = os.Pipe()
	return in, err
}

// stop ends send. A read that blocks all the same is left behind; only a reader
// that took the input between poll and read makes it block, or an Options.Stdin
// that is not a file.
func (in *stdin) stop() {
	wake(in.wanted)
	if in.end != nil {
		_ = in.end.Close()
	}
}

// send runs until the end of the input or stop.
func (in *stdin) send() {
	go func() {
		defer close(in.done)
		if in.reader != nil {
			in.asUser(in.copy)
		}
	}()
	select {
	case <-in.done:
	case <-in.leaving:
		select {
		case <-in.done:
		case <-time.After(stuckTime):
			return // wake stays open for the one left behind
		}
	}
	if in.wake != nil {
		_ = in.wake.Close()
	}
}

// copy sends the input until its end, and leaves to the next program what the command did
// not take, where that can be: in a file, and at the beginning of a pipe.
func (in *stdin) copy() {
	if in.file != nil && !in.tty {
		in.pipe = newPeeker(in.file)
		in.peeks.Store(in.pipe != nil)
	}
	defer in.giveBack()
	if in.wanted != nil && !in.tty {
		<-in.wanted
		in.note(func(p *progress) { p.Wanted = !closed(in.leaving) })
	}
	if before := in.before; before.Ended || before.Looked > 0 && in.pipe != nil && !in.skip(int(before.Looked)) {
		return
	}
	buf := make([]byte, headSize+firstBuffer)
	for {
		if in.file != nil && !in.await() {
			return
		}
		n := in.credit.take(inputBuffer)
		if n == 0 {
			return
		}
		if room := min(n, inputBuffer); room > len(buf)-headSize {
			buf = make([]byte, headSize+room)
		}
		room := min(n, len(buf)-headSize)
		look := in.pipe != nil && in.pipe.locked
		in.note(func(p *progress) { p.Busy++ })
		got, err := in.get(buf[headSize:headSize+room], look)
		got = max(got, 0)
		in.credit.undo(n - got)
		if got > 0 {
			putHead(buf, kindStdin, got)
			in.write(buf[:headSize+got])
		}
		if err != nil {
			in.write(frame(kindStdinEOF))
		}
		in.note(func(p *progress) {
			if p.Busy, p.Input, p.Ended = p.Busy-1, p.Input+uint64(got), err != nil; look {
				p.Looked = int32(got)
			}
		})
		if look && !in.skip(got) || err != nil {
			return
		}
	}
}

// skip takes from the pipe as much of so many bytes that were sent as the command takes, and reports whether that goes
// on.
func (in *stdin) skip(sent int) bool {
	left, over := in.credit.settle()
	if in.abandoned() {
		return false
	}
	in.note(func(p *progress) { p.Busy++ })
	in.pipe.skip(sent - left)
	in.pipe.unlock()
	in.note(func(p *progress) { p.Busy, p.Looked = p.Busy-1, 0 })
	return !over
}

// get reads, or looks at what a pipe holds; any error is the end of the input.
func (in *stdin) get(b []byte, look bool) (int, error) {
	if !look {
		return in.read(b)
	}
	n, err := in.pipe.look(b)
	if errors.Is(err, unix.EAGAIN) {
		return 0, nil
	}
	return n, err
}

// exact reports whether all that the command does not take is left to the next program.
func (in *stdin) exact() bool {
	if in.file == nil {
		return in.reader == nil
	}
	info, err := in.file.Stat()
	return err == nil && info.Mode().IsRegular() || in.peeks.Load() && in.credit.exact()
}

// giveBack has the next program read a file from where the command stopped.
func (in *stdin) giveBack() {
	if in.pipe != nil {
		in.pipe.close()
	}
	if in.file == nil {
		return
	}
	if info, err := in.file.Stat(); err != nil || !info.Mode().IsRegular() {
		return
	}
	if left, _ := in.credit.settle(); left > 0 && !in.abandoned() {
		_, _ = in.file.Seek(-int64(left), io.SeekCurrent)
	}
}

// read reads once; any error is the end of the input.
func (in *stdin) read(b []byte) (int, error) {
	if in.file == nil {
		return in.reader.Read(b)
	}
	n := 0
	// Its flags are shared with other processes: they stay as they are.
	err := sys.Control(in.file, func(fd int) (err error) { n, err = sys.Read(fd, b); return err })
	switch {
	case errors.Is(err, unix.EAGAIN): // somebody else was faster
		return 0, nil
	case err == nil && n == 0:
		return 0, io.EOF
	}
	return n, err
}

// await waits until there is input that may be read; false means stop.
func (in *stdin) await() bool {
	for {
		mine := in.mayRead()
		if !mine && in.term != nil {
			select {
			case <-in.term.entered:
				continue
			case <-in.leaving:
				return false
			}
		}
		events, timeout := int16(unix.POLLIN), -1
		if in.tty && in.term == nil {
			timeout = int(heldTime / time.Millisecond) // to look again who has the terminal
		}
		if !mine {
			events = 0
		}
		var stop, ready bool
		err := sys.Control(in.file, func(fd int) error {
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
		if ready && in.mayRead() && in.free() {
			return true
		}
	}
}

// free reports whether a pipe may be looked at, or waits a little.
func (in *stdin) free() bool {
	if in.pipe == nil || !in.credit.exact() || in.pipe.lock() {
		return true
	}
	select {
	case <-time.After(heldTime):
	case <-in.leaving:
	}
	return false
}

// mayRead reports whether the input is for the command. A terminal is while
// this process is in its foreground and, if the command has no terminal itself,
// nobody has taken it out of line mode: that is a pager or an editor at the other
// end of a pipe.
func (in *stdin) mayRead() bool {
	switch {
	case !in.tty:
		return true
	case in.term != nil:
		return in.term.readable()
	}
	if !in.foreground(in.file) {
		return false
	}
	modes, err := pty.Modes(in.file)
	return err == nil && modes.Lflag&unix.ICANON != 0
}
