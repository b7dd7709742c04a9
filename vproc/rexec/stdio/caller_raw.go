package stdio

import (
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/pty"
	"ssi/vproc/internal/poll"
)

// screen is this process's terminal while the command has one.
type RawTerminal struct {
	File         *os.File
	foreground   func(*os.File) bool
	modes        unix.Termios  // as found
	raw          atomic.Bool   // it is raw, and may be read
	entered      chan struct{} // of capacity 1: it was made raw
	Backgrounded chan struct{} // of capacity 1: somebody took it from this process, which was not stopped for that
}

// newScreen wraps terminal f, which has the given modes. foreground reports whether the caller is in its foreground.
func NewRawTerminal(f *os.File, modes unix.Termios, foreground func(*os.File) bool) *RawTerminal {
	return &RawTerminal{File: f, foreground: foreground, modes: modes,
		entered: make(chan struct{}, 1), Backgrounded: make(chan struct{}, 1)}
}

// enter makes the terminal raw, if this process is in the foreground.
func (t *RawTerminal) Enter() bool {
	if !t.foreground(t.File) { // changing it, or reading, would stop this process
		t.raw.Store(false)
		return false
	}
	if pty.SetModes(t.File, pty.Raw(t.modes)) != nil {
		return false
	}
	t.raw.Store(true)
	poll.Wake(t.entered)
	return true
}

// readable reports whether reading the terminal would neither stop this process
// nor take the input of another.
func (t *RawTerminal) readable() bool {
	if !t.raw.Load() {
		return false
	}
	if !t.foreground(t.File) {
		poll.Wake(t.Backgrounded)
		return false
	}
	return true
}

// restore gives the terminal back as it was found.
func (t *RawTerminal) Restore() {
	if t.raw.Swap(false) && t.foreground(t.File) {
		_ = pty.SetModes(t.File, &t.modes)
	}
}
