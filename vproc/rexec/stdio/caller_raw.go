package stdio

import (
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/pty"
	"ssi/vproc/internal/poll"
)

// RawTerminal is the caller's terminal when it is both stdin and stdout of the command.
type RawTerminal struct {
	File         *os.File
	foreground   func(*os.File) bool
	modes        unix.Termios  // the original modes
	raw          atomic.Bool   // the terminal is in raw mode and may be read
	entered      chan struct{} // signaled on entering raw mode; capacity 1
	Backgrounded chan struct{} // signaled if the caller lost the foreground without stopping; capacity 1
}

// NewRawTerminal wraps terminal f, which has the given modes. foreground reports whether the caller is in its
// foreground.
func NewRawTerminal(f *os.File, modes unix.Termios, foreground func(*os.File) bool) *RawTerminal {
	return &RawTerminal{File: f, foreground: foreground, modes: modes,
		entered: make(chan struct{}, 1), Backgrounded: make(chan struct{}, 1)}
}

// Enter switches to raw mode if the caller is in the foreground, and reports whether it did.
func (t *RawTerminal) Enter() bool {
	if !t.foreground(t.File) { // setting modes or reading would stop the caller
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

// Restore restores the original modes.
func (t *RawTerminal) Restore() {
	if t.raw.Swap(false) && t.foreground(t.File) {
		_ = pty.SetModes(t.File, &t.modes)
	}
}
