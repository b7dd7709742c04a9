package stdio

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// terminal is a pseudoterminal for commands. A session has only one controlling terminal, so commands whose callers
// share a terminal share one here, like jobs. One command at a time reads it and determines its modes.
type terminal struct {
	name  string        // the slave's path
	owner terminalOwner // zero for a private terminal

	mu      sync.Mutex // acquired after TerminalTable.mu; held only for non-blocking system calls
	users   []*TerminalUser
	reader  *TerminalUser
	changed chan struct{} // closed when reader changes
}

// terminalOwner identifies a shared terminal by remote session and user.
type terminalOwner struct {
	from    id.Node
	session int32
	user    uint32
}

// TerminalUser is one command's share of a terminal.
type TerminalUser struct {
	*terminal
	master  *os.File         // the command's own descriptor
	group   int32            // the command's process group on its home node
	packets bool             // the command reads in packet mode; see CommandTTY
	journal *persist.Journal // may be nil

	// State saved while another command is the reader.
	modes      unix.Termios
	foreground int32 // the foreground process group, or 0 if no other command has taken the foreground
}

// TerminalTable holds the terminals that commands share, one for each remote session and user.
type TerminalTable struct {
	mu      sync.Locker
	byOwner map[terminalOwner]*terminal
}

// NewTerminalTable returns an empty table guarded by mu.
func NewTerminalTable(mu sync.Locker) *TerminalTable {
	return &TerminalTable{mu: mu, byOwner: map[terminalOwner]*terminal{}}
}

// openTerminal gives a command the terminal of its session, or a new one, with these modes.
func (tt *TerminalTable) open(c *CommandIO, modes *api.Term, packets bool) (u *TerminalUser, slave *os.File,
	err error) {
	var owner terminalOwner
	if place := c.Request.Spec.Place; place.PID != 0 && !c.private && (packets || modes.Controls) {
		owner = terminalOwner{c.From, place.Session, c.Request.Spec.UID}
	}
	tt.mu.Lock()
	defer tt.mu.Unlock()
	maps.DeleteFunc(tt.byOwner, func(_ terminalOwner, t *terminal) bool { return t.unused() })
	u = &TerminalUser{terminal: tt.byOwner[owner], group: c.Request.Spec.Place.Group, packets: packets}
	if slave, err = u.join(); u.master == nil {
		u.terminal = &terminal{owner: owner, changed: make(chan struct{})}
		if u.master, slave, err = newTerminal(c.Request.Spec.UID); err == nil {
			u.name = slave.Name()
		}
		if owner != (terminalOwner{}) {
			tt.byOwner[owner] = u.terminal
		}
	}
	var now *unix.Termios
	if err == nil {
		now, err = pty.Modes(slave)
	}
	if err != nil {
		CloseAll(u.master, slave)
		return nil, nil, fmt.Errorf("terminal: %w", err)
	}
	u.modes = *protocol.Termios(*now, modes)
	u.mu.Lock()
	defer u.mu.Unlock()
	inBackground := c.Request.Spec.Background || packets && c.Request.TTY.Background
	if u.users = append(u.users, u); u.reader == nil || !inBackground && u.reader.group != u.group {
		u.becomeReader()
		_ = pty.SetSize(u.master, modes.Rows, modes.Cols) // the caller sends the size again
	} else if u.reader.group != u.group {
		u.foreground = u.group
	}
	u.save()
	return u, slave, nil
}

// newTerminal opens a pseudoterminal owned by user.
func newTerminal(user uint32) (master, slave *os.File, err error) {
	if master, slave, err = pty.Open(); err == nil {
		err = cmp.Or(slave.Chown(int(user), -1), slave.Chmod(0o620))
	}
	return master, slave, err
}

func (t *terminal) unused() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.users) == 0
}

// join opens the shared terminal, if another command is using one.
func (u *TerminalUser) join() (slave *os.File, err error) {
	if u.terminal == nil {
		return nil, nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reader == nil {
		return nil, nil
	}
	if u.master, err = sys.Dup(u.reader.master); err != nil {
		return nil, err
	}
	return pty.Slave(u.master)
}

// becomeReader makes u the terminal's reader. u.mu must be held.
func (u *TerminalUser) becomeReader() {
	was := u.reader
	if was == u {
		return
	}
	u.reader = u
	close(u.changed)
	u.changed = make(chan struct{})
	if was != nil && was.group == u.group && was.packets == u.packets { // same job
		return
	}
	if now, err := pty.Modes(u.master); err == nil && was != nil {
		group, _ := pty.ForegroundGroup(u.master)
		was.modes, was.foreground = *now, cmp.Or(was.foreground, int32(group), was.group)
	}
	_, _ = pty.SetPackets(u.master, u.packets), pty.SetModesNow(u.master, &u.modes) // these fail only after a hangup
}

// Activate makes u the reader when its caller enters the foreground. It returns the process group that had the
// terminal when another command took it, or 0.
func (u *TerminalUser) Activate() (group int32) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if slices.Contains(u.users, u) {
		u.becomeReader()
	}
	group, u.foreground = u.foreground, 0
	u.save()
	return group
}

// Displaced reports whether another job has the terminal.
func (u *TerminalUser) Displaced() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.foreground != 0 || u.reader != nil && u.reader.group != u.group
}

// OwnModes returns this command's terminal modes, even while it is displaced.
func (u *TerminalUser) OwnModes() (*unix.Termios, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reader != nil && u.reader.group != u.group {
		return new(u.modes), nil
	}
	return pty.Modes(u.master)
}

// readNow reads without blocking. If another command is the reader, it returns a channel that is closed when the
// reader changes.
func (u *TerminalUser) readNow(fd int, b []byte) (n int, turn <-chan struct{}, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reader != u {
		return 0, u.changed, nil
	}
	switch {
	case u.journal == nil:
		n, err = sys.Read(fd, b)
	case u.packets:
		n, err = u.journal.Output(protocol.KindTTYOutput).ReadTerminal(fd, b)
	default:
		n, err = u.journal.Output(protocol.KindStdout).ReadTerminal(fd, b)
	}
	return max(n, 0), nil, err
}

// read reads from the master once u is the reader. If ended is closed first, it returns os.ErrDeadlineExceeded.
func (u *TerminalUser) read(b []byte, ended, done <-chan struct{}) (n int, err error) {
	raw, err := u.master.SyscallConn()
	for err == nil {
		var turn <-chan struct{}
		if failed := raw.Read(func(fd uintptr) bool {
			n, turn, err = u.readNow(int(fd), b)
			return !errors.Is(err, unix.EAGAIN)
		}); failed != nil || turn == nil {
			return n, cmp.Or(failed, err)
		}
		select {
		case <-turn:
		case <-ended:
			err = os.ErrDeadlineExceeded
		case <-done:
			err = os.ErrClosed
		}
	}
	return 0, err
}

// leave passes the terminal to its other users, and reports whether there are any. The last user leaves only if must
// is set.
func (u *TerminalUser) leave(must bool) (others bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	rest := slices.DeleteFunc(slices.Clone(u.users), func(o *TerminalUser) bool { return o == u })
	switch {
	case len(rest) > 0 && u.reader == u:
		rest[len(rest)-1].becomeReader()
	case len(rest) == 0 && !must:
		return false
	case len(rest) == 0:
		u.reader = nil
	}
	u.users = rest
	u.save()
	return len(rest) > 0
}

// close leaves the terminal. It is idempotent, and u may be nil.
func (u *TerminalUser) close() {
	if u != nil {
		u.leave(true)
		_ = u.master.Close()
	}
}
