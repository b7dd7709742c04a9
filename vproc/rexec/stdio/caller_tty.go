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
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// ForegroundPoll is how often a background caller checks whether it is now in the foreground.
const ForegroundPoll = 200 * time.Millisecond

// CallerTTY is the caller's controlling terminal when the command's stdin or stdout is redirected. Other processes of
// the job, such as a pager, can keep using it, because it is read only while the command waits for input. CommandTTY
// is the other side.
type CallerTTY struct {
	File       *os.File // a separate open file, so that its flags affect no other process
	foreground func(*os.File) bool
	send       func(frame []byte)
	Original   unix.Termios
	Wanted     chan struct{}   // signaled by KindTTYWanted; capacity 1
	Inherited  bool            // Original came from the migrated process itself, and is not restored
	Journal    *persist.Caller // nil unless rexecd runs the caller

	mu      sync.Mutex
	Changed bool // the command has changed the modes
}

// NewCallerTTY wraps terminal f, which has the given modes. foreground reports whether the caller is in its
// foreground, and send sends a frame to the command.
func NewCallerTTY(f *os.File, modes unix.Termios, foreground func(*os.File) bool, send func([]byte)) *CallerTTY {
	return &CallerTTY{File: f, foreground: foreground, send: send, Original: modes, Wanted: make(chan struct{}, 1)}
}

// Watch sends input when the command wants it, until leaving is closed.
func (t *CallerTTY) Watch(leaving <-chan struct{}) {
	raw, err := t.File.SyscallConn()
	if err != nil {
		return
	}
	for raw.Read(func(fd uintptr) bool { return poll.Readable(fd) }) == nil { // until Close
		var wanted <-chan struct{}
		if t.foreground(t.File) {
			wanted = t.Wanted
			t.send(protocol.Frame(protocol.KindTTYKeys, 1))
		}
		select {
		case <-wanted:
			t.forwardInput()
		case <-time.After(ForegroundPoll):
			if wanted != nil { // another process may have taken the input or the foreground
				t.send(protocol.Frame(protocol.KindTTYKeys, 0))
			}
		case <-leaving:
			return
		}
	}
}

// forwardInput reads once and sends the data, which is one line in canonical mode.
func (t *CallerTTY) forwardInput() {
	if !t.foreground(t.File) {
		return
	}
	if t.Journal != nil { // the next rexecd must not continue without this input
		t.Journal.Record(func(p *protocol.Progress) { p.Busy++ })
		defer t.Journal.Record(func(p *protocol.Progress) { p.Busy-- })
	}
	b := make([]byte, 4<<10)
	n := 0
	err := sys.Control(t.File, func(fd int) (err error) { n, err = unix.Read(fd, b); return err })
	switch {
	case err != nil: // another process took the input
	case n == 0:
		t.send(protocol.Frame(protocol.KindTTYInput, t.Original.Cc[unix.VEOF]))
	default:
		t.send(protocol.Frame(protocol.KindTTYInput, b[:n]...))
	}
}

// SetModes applies the modes that the command has set, except for the output flags.
func (t *CallerTTY) SetModes(m *api.Term) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := *protocol.Termios(t.Original, m)
	now.Lflag &^= unix.EXTPROC
	now.Oflag = t.Original.Oflag
	if !t.Changed && now == t.Original { // a new terminal reports its modes, which must not undo those of a pager
		return
	}
	if t.foreground(t.File) { // in the background, this would stop the caller
		t.Changed = now != t.Original
		_ = pty.SetModes(t.File, &now)
	}
}

// Close restores the original modes and closes the terminal.
func (t *CallerTTY) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Changed && !t.Inherited && t.foreground(t.File) {
		_ = pty.SetModes(t.File, &t.Original)
	}
	_ = t.File.Close()
}
