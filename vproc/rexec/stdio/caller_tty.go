package stdio

import (
	"errors"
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

// Sending calls do while frames can reach the command, and no migration can begin. It may also skip the call, if the
// process has returned home. Input must be read only within do, or the migration would lose it.
type Sending func(do func(send func(frame []byte)))

// CallerTTY is the caller's controlling terminal when the command's stdin or stdout is redirected. Other processes of
// the job, such as a pager, can keep using it, because it is read only while the command waits for input. CommandTTY
// is the other side.
type CallerTTY struct {
	File       *os.File // a separate open file, so that its flags affect no other process
	foreground func(*os.File) bool
	sending    Sending
	Original   unix.Termios
	Wanted     chan struct{}   // signaled by KindTTYWanted; capacity 1
	Inherited  bool            // Original came from the migrated process itself, and is not restored
	Journal    *persist.Caller // nil unless rexecd runs the caller

	mu      sync.Mutex
	Changed bool // the command has changed the modes
}

// NewCallerTTY wraps terminal f, which has the given modes. foreground reports whether the caller is in its
// foreground.
func NewCallerTTY(f *os.File, modes unix.Termios, foreground func(*os.File) bool, sending Sending) *CallerTTY {
	return &CallerTTY{File: f, foreground: foreground, sending: sending, Original: modes,
		Wanted: make(chan struct{}, 1)}
}

// Watch sends input when the command wants it, until leaving is closed. It fails only with persist.ErrUnknown.
func (t *CallerTTY) Watch(leaving <-chan struct{}) error {
	if data, eof, err := t.Journal.UnsentTyped(); err != nil {
		return err
	} else if len(data) > 0 || eof {
		t.send(t.inputFrame(data))
	}
	raw, _ := t.File.SyscallConn()                                            // fails only for a nil file
	for raw.Read(func(fd uintptr) bool { return poll.Readable(fd) }) == nil { // until Close
		var wanted <-chan struct{}
		if t.foreground(t.File) {
			wanted = t.Wanted
			t.send(protocol.Frame(protocol.KindTTYKeys, 1))
		}
		select {
		case <-wanted:
			if err := t.forwardInput(); errors.Is(err, persist.ErrUnknown) { // otherwise another process took it
				return err
			}
		case <-time.After(ForegroundPoll):
			if wanted != nil { // another process may have taken the input or the foreground
				t.send(protocol.Frame(protocol.KindTTYKeys, 0))
			}
		case <-leaving:
			return nil
		}
	}
	return nil
}

func (t *CallerTTY) send(frame []byte) { t.sending(func(send func([]byte)) { send(frame) }) }

// forwardInput reads once and sends the data, which is one line in canonical mode.
func (t *CallerTTY) forwardInput() (err error) {
	if !t.foreground(t.File) {
		return nil
	}
	t.sending(func(send func([]byte)) {
		b, n := make([]byte, persist.MaxTyped), 0
		err = sys.Control(t.File, func(fd int) (err error) { n, err = t.Journal.ReadTyped(fd, b); return err })
		if err == nil {
			send(t.inputFrame(b[:n]))
		}
	})
	return err
}

// inputFrame returns the frame for the result of a read. Empty data means EOF.
func (t *CallerTTY) inputFrame(data []byte) []byte {
	if len(data) == 0 {
		data = []byte{t.Original.Cc[unix.VEOF]}
	}
	return protocol.Frame(protocol.KindTTYInput, data...)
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
