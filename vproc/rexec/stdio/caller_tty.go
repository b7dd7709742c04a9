package stdio

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// lookTime is how often a caller in the background looks whether it came to the
// foreground.
const ForegroundPoll = 200 * time.Millisecond

// callerTTY is the controlling terminal of this process while stdin or stdout of the command
// is something else. It stays as it is for the others of this job, a pager for example: it
// is read only when the command waits for input (commandTTY).
type CallerTTY struct {
	File       *os.File // opened anew: nobody else's reads are disturbed
	foreground func(*os.File) bool
	send       func(frame []byte)
	Original   unix.Termios
	Wanted     chan struct{} // of capacity 1
	Inherited  bool          // what was found are the modes of the command, which has moved: they are not put back

	mu      sync.Mutex
	Changed bool // the command has changed its modes
}

// newCallerTTY wraps terminal f, which has the given modes. foreground reports whether the caller is in its
// foreground, and send sends a frame to the command.
func NewCallerTTY(f *os.File, modes unix.Termios, foreground func(*os.File) bool, send func([]byte)) *CallerTTY {
	return &CallerTTY{File: f, foreground: foreground, send: send, Original: modes, Wanted: make(chan struct{}, 1)}
}

// watch sends input when the command wants it, until leaving is closed.
func (t *CallerTTY) Watch(leaving <-chan struct{}) {
	raw, err := t.File.SyscallConn()
	if err != nil {
		return
	}
	for raw.Read(func(fd uintptr) bool { return poll.Readable(fd) }) == nil { // close ends it
		var wanted <-chan struct{}
		if t.foreground(t.File) {
			wanted = t.Wanted
			t.send(protocol.Frame(protocol.KindTTYKeys, 1))
		}
		select {
		case <-wanted:
			t.forwardInput()
		case <-time.After(ForegroundPoll):
			if wanted != nil { // perhaps somebody else has read it, or it went to the background
				t.send(protocol.Frame(protocol.KindTTYKeys, 0))
			}
		case <-leaving:
			return
		}
	}
}

// pass reads once and sends it: a line, if the terminal is in line mode.
func (t *CallerTTY) forwardInput() {
	if !t.foreground(t.File) {
		return
	}
	b := make([]byte, 4<<10)
	n := 0
	err := sys.Control(t.File, func(fd int) (err error) { n, err = unix.Read(fd, b); return err })
	switch {
	case err != nil: // somebody else was faster
	case n == 0:
		t.send(protocol.Frame(protocol.KindTTYInput, t.Original.Cc[unix.VEOF]))
	default:
		t.send(protocol.Frame(protocol.KindTTYInput, b[:n]...))
	}
}

// become gives the terminal the modes that the command has set, but for those of output.
func (t *CallerTTY) SetModes(m *api.Term) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := *protocol.Termios(t.Original, m)
	now.Lflag &^= unix.EXTPROC
	now.Oflag = t.Original.Oflag
	if t.foreground(t.File) { // else it would stop this process
		t.Changed = now != t.Original
		_ = pty.SetModes(t.File, &now)
	}
}

// close gives the terminal back as it was found.
func (t *CallerTTY) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Changed && !t.Inherited && t.foreground(t.File) {
		_ = pty.SetModes(t.File, &t.Original)
	}
	_ = t.File.Close()
}
