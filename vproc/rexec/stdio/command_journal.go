package stdio

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// CreateJournal creates a journal for the command's files, through which all data then passes. It must be called
// before Start. leader reports whether the command uses Control.
func (c *CommandIO) CreateJournal(description []byte, pidfd, trampoline *os.File,
	leader bool) (j *persist.Journal, err error) {
	files := persist.Files{persist.Pidfd: pidfd, persist.Trampoline: trampoline,
		persist.Stderr: c.Err, persist.Master: c.Terminal()}
	if c.Term == nil {
		files[persist.Stdin], files[persist.Stdout] = c.in, c.Out
	}
	var staged []protocol.Kind
	if c.Request.Exact {
		staged = append(staged, protocol.KindStdout, protocol.KindStderr)
	} else if c.Term != nil {
		staged = append(staged, protocol.KindStdout)
	}
	if c.TTY != nil {
		files[persist.Slave], staged = c.TTY.Slave, append(staged, protocol.KindTTYOutput)
	}
	if c.Control != nil && leader {
		if files[persist.Control], err = c.Control.(*net.UnixConn).File(); err != nil {
			return nil, err
		}
	}
	if j, err = persist.Create(description, files); err != nil {
		return nil, err
	}
	if err = j.AddStages(c.in != nil, staged...); err != nil {
		j.Close()
		return nil, err
	}
	if c.journal = j; c.User != nil {
		c.User.mu.Lock()
		defer c.User.mu.Unlock()
		c.User.journal = j
		c.User.save()
	}
	return j, nil
}

// CloseJournal undoes CreateJournal.
func (c *CommandIO) CloseJournal() {
	c.journal.Close()
	c.journal = nil
}

// Recover replaces Open and CreateJournal for a command of the previous rexecd.
func (c *CommandIO) Recover(j *persist.Journal) (err error) {
	files, state := j.Files(), j.State()
	c.journal, c.recovered = j, true
	c.in, c.Out, c.Err = files[persist.Stdin], files[persist.Stdout], files[persist.Stderr]
	if control := files[persist.Control]; control != nil {
		if c.Control, err = net.FileConn(control); err != nil {
			return err
		}
	}
	if master := files[persist.Master]; master != nil {
		if slave := files[persist.Slave]; slave != nil {
			c.TTY = newCommandTTY(master, slave)
			c.TTY.SetPending(state.Job.Keys)
		} else {
			c.Term, c.in, c.Out = master, master, master
		}
		if c.User, err = c.Terminals.recover(c, master, &state.Terminal); err != nil {
			return err
		}
		if c.TTY != nil {
			c.TTY.name = c.User.name // a stored file has lost its name
		}
	}
	if c.in != nil || c.Pipes[0] != 0 {
		c.fed.written, c.Stdin.data = j.RecoverInput()
		c.fed.acked = state.Input.Acked
		c.Stdin.used = len(c.Stdin.data) + int(c.fed.written-c.fed.acked)
	}
	c.Stdin.ended = state.Input.Ended
	return nil
}

// unsent returns the output that the previous rexecd read but did not send.
func (c *CommandIO) unsent(k protocol.Kind) []byte {
	if !c.recovered {
		return nil
	}
	return c.journal.Output(k).Unsent()
}

// recover restores a command's share of a terminal.
func (tt *TerminalTable) recover(c *CommandIO, master *os.File, saved *persist.Terminal) (*TerminalUser, error) {
	t := &terminal{changed: make(chan struct{})}
	if err := sys.Control(master, func(fd int) error {
		n, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
		t.name = fmt.Sprintf("/dev/pts/%d", n)
		return err
	}); err != nil {
		return nil, fmt.Errorf("terminal: %w", err)
	}
	tt.mu.Lock()
	defer tt.mu.Unlock()
	if saved.Session != 0 && saved.User {
		t.owner = terminalOwner{c.From, saved.Session, c.Request.Spec.UID}
		t = cmp.Or(tt.byOwner[t.owner], t)
		tt.byOwner[t.owner] = t
	}
	u := &TerminalUser{terminal: t, master: master, group: c.Request.Spec.Place.Group, packets: c.TTY != nil,
		modes: saved.Modes, foreground: saved.Foreground, journal: c.journal}
	t.mu.Lock()
	defer t.mu.Unlock()
	if saved.User {
		t.users = append(t.users, u)
	}
	if saved.Reader {
		t.reader = u
	}
	return u, nil
}

// ensureReader makes u the reader if the terminal's reader was not recovered.
func (u *TerminalUser) ensureReader() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reader == nil && slices.Contains(u.users, u) {
		u.becomeReader()
		u.save()
	}
}

// save records the state of u and of the terminal's other users. u.mu must be held.
func (u *TerminalUser) save() {
	record := func(o *TerminalUser, uses bool) {
		o.journal.Update(func(s *persist.State) {
			s.Terminal = persist.Terminal{Session: u.owner.session, User: uses, Reader: u.reader == o,
				Foreground: o.foreground, Modes: o.modes}
		})
	}
	if !slices.Contains(u.users, u) {
		record(u, false)
	}
	for _, o := range u.users {
		record(o, true)
	}
}
