package rexec

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/pty"
	"ssi/internal/sys"
)

// callerTTY is the controlling terminal of this process while stdin or stdout of the command
// is something else. It stays as it is for the others of this job, a pager for example: it
// is read only when the command waits for input (commandTTY).
type callerTTY struct {
	f          *os.File // opened anew: nobody else's reads are disturbed
	foreground func(*os.File) bool
	send       func(frame []byte)
	found      unix.Termios
	wanted     chan struct{} // of capacity 1
	inherited  bool          // what was found are the modes of the command, which has moved: they are not put back

	mu      sync.Mutex
	changed bool // the command has changed its modes
}

// newCallerTTY wraps terminal f, which has the given modes. foreground reports whether the caller is in its
// foreground, and send sends a frame to the command.
func newCallerTTY(f *os.File, modes unix.Termios, foreground func(*os.File) bool, send func([]byte)) *callerTTY {
	return &callerTTY{f: f, foreground: foreground, send: send, found: modes, wanted: make(chan struct{}, 1)}
}

// openControllingTTY asks for a terminal like that of this process, if it has one.
func (s *caller) openControllingTTY(req *api.ExecRequest) {
	f, err := os.OpenFile("/dev/tty", os.O_RDWR|unix.O_NONBLOCK|unix.O_NOCTTY, 0)
	if err != nil {
		return
	}
	modes, err := pty.Modes(f)
	if err != nil {
		_ = f.Close()
		return
	}
	s.tty = newCallerTTY(f, *modes, s.self.foreground, s.send)
	req.TTY = &api.TTY{Term: *termOf(modes), Background: !pty.Foreground(f)}
	req.TTY.Rows, req.TTY.Cols, _ = pty.Size(f)
	own, err := pty.Device(f)
	for i, file := range []*os.File{s.stdin, s.stdout, s.stderr} {
		if file == nil || err != nil {
			continue
		}
		if dev, err := pty.Device(file); err == nil && dev == own {
			req.TTY.Files |= 1 << i
		}
	}
}

// given tells whether the command has got the terminal, as a node of the first version does
// not give it. If that is its stdin, this process reads nothing else.
func (s *caller) confirmTTY(files uint8, is bool) {
	switch {
	case !is:
		_ = s.tty.f.Close()
		s.tty = nil
	case files&1 != 0:
		s.stdin, s.o.Stdin = nil, nil
	}
}

// termOf is the modes of a terminal as they travel.
func termOf(m *unix.Termios) *api.Term {
	return &api.Term{Iflag: m.Iflag, Oflag: m.Oflag, Cflag: m.Cflag, Lflag: m.Lflag,
		Cc: append([]byte(nil), m.Cc[:]...)}
}

// watch sends input when the command wants it, until leaving is closed.
func (t *callerTTY) watch(leaving <-chan struct{}) {
	raw, err := t.f.SyscallConn()
	if err != nil {
		return
	}
	for raw.Read(func(fd uintptr) bool { return readable(fd) }) == nil { // close ends it
		var wanted <-chan struct{}
		if t.foreground(t.f) {
			wanted = t.wanted
			t.send(frame(kindTTYKeys, 1))
		}
		select {
		case <-wanted:
			t.pass()
		case <-time.After(lookTime):
			if wanted != nil { // perhaps somebody else has read it, or it went to the background
				t.send(frame(kindTTYKeys, 0))
			}
		case <-leaving:
			return
		}
	}
}

// pass reads once and sends it: a line, if the terminal is in line mode.
func (t *callerTTY) pass() {
	if !t.foreground(t.f) {
		return
	}
	b := make([]byte, 4<<10)
	n := 0
	err := sys.Control(t.f, func(fd int) (err error) { n, err = unix.Read(fd, b); return err })
	switch {
	case err != nil: // somebody else was faster
	case n == 0:
		t.send(frame(kindTTYInput, t.found.Cc[unix.VEOF]))
	default:
		t.send(frame(kindTTYInput, b[:n]...))
	}
}

// become gives the terminal the modes that the command has set, but for those of output.
func (t *callerTTY) become(m *api.Term) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := *termios(t.found, m)
	now.Lflag &^= unix.EXTPROC
	now.Oflag = t.found.Oflag
	if t.foreground(t.f) { // else it would stop this process
		t.changed = now != t.found
		_ = pty.SetModes(t.f, &now)
	}
}

// close gives the terminal back as it was found.
func (t *callerTTY) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.changed && !t.inherited && t.foreground(t.f) {
		_ = pty.SetModes(t.f, &t.found)
	}
	_ = t.f.Close()
}
