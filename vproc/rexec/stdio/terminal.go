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
	"ssi/vproc/rexec/protocol"
)

// terminal is a pseudoterminal of commands. A session has one controlling terminal, so those whose callers have the
// same one share it, as jobs do. It is read for one of them at a time, and has the modes of that one.
type terminal struct {
	name  string        // of its slave
	owner terminalOwner // zero: nobody else is to have it

	mu      sync.Mutex // after Daemon.mu; held for system calls that do not block
	users   []*TerminalUser
	reader  *TerminalUser
	changed chan struct{} // closed when that does
}

// terminalOwner is the controlling terminal of a session of another node, for a user.
type terminalOwner struct {
	from    id.Node
	session int32
	user    uint32
}

// terminalUser is the part that a command has in one.
type TerminalUser struct {
	*terminal
	master  *os.File // a descriptor of its own
	group   int32    // its process group at home
	packets bool     // it reads those: see commandTTY

	// What it had while it is not the reader:
	modes      unix.Termios
	foreground int32 // the foreground process group; 0: it has not lost that to another command
}

// terminalTable holds the terminals that commands share, one for each remote session and user.
type TerminalTable struct {
	mu      sync.Locker
	byOwner map[terminalOwner]*terminal
}

// newTerminalTable returns an empty table guarded by mu.
func NewTerminalTable(mu sync.Locker) *TerminalTable {
	return &TerminalTable{mu: mu, byOwner: map[terminalOwner]*terminal{}}
}

// openTerminal gives a command the terminal of its session, or a new one, with these modes.
func (tt *TerminalTable) open(c *CommandIO, modes *api.Term, packets bool) (u *TerminalUser, slave *os.File, err error) {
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
		_ = pty.SetSize(u.master, modes.Rows, modes.Cols) // its caller tells it again
	} else if u.reader.group != u.group {
		u.foreground = u.group
	}
	return u, slave, nil
}

// newTerminal makes one for a user.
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

// join opens the terminal, if there is one that somebody has.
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

// takeTurn makes it the reader; mu is held.
func (u *TerminalUser) becomeReader() {
	was := u.reader
	if was == u {
		return
	}
	u.reader = u
	close(u.changed)
	u.changed = make(chan struct{})
	if was != nil && was.group == u.group && was.packets == u.packets { // of one job
		return
	}
	if now, err := pty.Modes(u.master); err == nil && was != nil {
		group, _ := pty.ForegroundGroup(u.master)
		was.modes, was.foreground = *now, cmp.Or(was.foreground, int32(group), was.group)
	}
	_, _ = pty.SetPackets(u.master, u.packets), pty.SetModesNow(u.master, &u.modes) // else it is hung up
}

// comeForth is for a command whose caller is in the foreground. It returns the process group that had the terminal
// when another command took it, or 0.
func (u *TerminalUser) Activate() (group int32) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if slices.Contains(u.users, u) {
		u.becomeReader()
	}
	group, u.foreground = u.foreground, 0
	return group
}

// displaced reports whether it is that of another job now.
func (u *TerminalUser) Displaced() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.foreground != 0 || u.reader != nil && u.reader.group != u.group
}

// ownModes is those that the terminal has for this command.
func (u *TerminalUser) OwnModes() (*unix.Termios, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reader != nil && u.reader.group != u.group {
		return new(u.modes), nil
	}
	return pty.Modes(u.master)
}

// readNow reads what is there. If that is not for this command, turn is closed when it may be.
func (u *TerminalUser) readNow(fd int, b []byte) (n int, turn <-chan struct{}, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reader != u {
		return 0, u.changed, nil
	}
	n, err = sys.Read(fd, b)
	return max(n, 0), nil, err
}

// read is Read of the master. Who waits for its turn is told that the deadline has passed when ended is closed.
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

// leave has it read for others from now on, and reports whether there are any. The last one stays unless it must not.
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
	return len(rest) > 0
}

// close may be called again, and on nil.
func (u *TerminalUser) close() {
	if u != nil {
		u.leave(true)
		_ = u.master.Close()
	}
}
