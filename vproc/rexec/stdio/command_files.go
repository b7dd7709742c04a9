package stdio

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

// Files holds both ends of a command's standard streams and terminal.
type Files struct {
	// Child is passed to the spawn daemon: descriptors 0 to 2, the session leader's control socket if there is a
	// terminal, and the slave of TTY if that is set.
	Child []*os.File

	Term    *os.File // the terminal's master; the same file as in and Out
	in      *os.File // nil: the command's stdin is /dev/null
	Out     *os.File
	Err     *os.File // nil: stderr goes to the terminal, or to Out
	Control net.Conn // to the session leader; nil without a terminal
	TTY     *CommandTTY
	User    *TerminalUser // the command's share of Term or TTY, or nil
	private bool          // do not share the session's terminal
	Pipes   [3]uint64     // the inodes of the standard streams that are pipes
}

// Open creates the command's files. The user owns them, so that a program can reopen /dev/stdout.
func (c *CommandIO) Open() (err error) {
	f, req := &c.Files, c.Request
	defer func() {
		if err != nil {
			f.CloseChild()
			f.Close()
		}
		for i, ours := range []*os.File{f.in, f.Out, f.Err} {
			if info, failed := ours.Stat(); failed == nil && ours != f.Term {
				f.Pipes[i] = info.Sys().(*syscall.Stat_t).Ino
			}
		}
	}()
	if req.Term != nil {
		if err := c.openTerminal(); err != nil {
			return err
		}
		if req.Files&protocol.SplitStderr == 0 {
			return nil
		}
		f.Child[2], f.Err, err = pipe(req, false)
		return err
	}
	f.Child = make([]*os.File, 3)
	terminals := uint8(0)
	if req.TTY != nil {
		if err = c.openTTY(); err != nil {
			return err
		}
		terminals = req.TTY.Files
	}
	switch {
	case terminals&1 != 0:
		f.Child[0], err = f.TTY.dup()
	case req.Files&protocol.NoStdin != 0:
		f.Child[0], err = os.Open(os.DevNull)
	default:
		f.Child[0], f.in, err = pipe(req, true)
	}
	for i, ours := range []**os.File{1: &f.Out, 2: &f.Err} {
		switch {
		case i == 0 || err != nil:
		case terminals>>i&1 != 0:
			f.Child[i], err = f.TTY.dup()
		case i == 2 && req.Files&protocol.JoinStderr != 0:
			f.Child[2] = f.Child[1]
		default:
			f.Child[i], *ours, err = pipe(req, false)
		}
	}
	if f.TTY == nil || err != nil {
		return err
	}
	f.Child = append(f.Child, nil, nil)
	if f.Control, f.Child[3], err = openControl(); err == nil {
		f.Child[4], err = f.TTY.dup()
	}
	return err
}

func (c *CommandIO) openTerminal() error {
	u, slave, err := c.Terminals.open(c, c.Request.Term, false)
	if err != nil {
		return err
	}
	f := &c.Files
	f.User, f.Term, f.in, f.Out = u, u.master, u.master, u.master
	f.Child = []*os.File{slave, slave, slave, nil}
	f.Control, f.Child[3], err = openControl()
	return err
}

// openControl makes the socket to the session leader.
func openControl() (ours net.Conn, leader *os.File, err error) {
	return sys.SocketPair(unix.SOCK_SEQPACKET, "the session leader")
}

// Terminal returns the master of the command's controlling terminal, or nil.
func (f *Files) Terminal() *os.File {
	if f.TTY != nil {
		return f.TTY.Master
	}
	return f.Term
}

// pipe creates a pipe whose local end is non-blocking. If read is set, the child gets the read end.
func pipe(req *protocol.Request, read bool) (theirs, ours *os.File, err error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, fmt.Errorf("pipe: %w", err)
	}
	child, mine := fds[1], fds[0]
	if read {
		child, mine = fds[0], fds[1]
	}
	if err = unix.SetNonblock(mine, true); err == nil && req.Spec.UID != 0 {
		err = unix.Fchown(child, int(req.Spec.UID), int(req.Spec.GID))
	}
	if err != nil {
		_ = unix.Close(child)
		_ = unix.Close(mine)
		return nil, nil, fmt.Errorf("pipe: %w", err)
	}
	return os.NewFile(uintptr(child), "|"), os.NewFile(uintptr(mine), "|"), nil
}

// CloseChild closes the files in Child, where one may occur several times.
func (f *Files) CloseChild() {
	CloseAll(f.Child...)
	f.Child = nil
}

// Close closes rexecd's ends, which stops the goroutines that use them.
func (f *Files) Close() {
	f.User.close()
	CloseAll(f.in, f.Out, f.Err)
	if f.Control != nil {
		_ = f.Control.Close()
	}
	if f.TTY != nil {
		_ = f.TTY.Slave.Close()
	}
}

// CloseAll closes files, some of which may be nil or closed.
func CloseAll(files ...*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// PeekControl waits for a message from the session leader, and copies it to b without removing it.
func (f *Files) PeekControl(b []byte) (n int, err error) {
	raw, closed := f.Control.(*net.UnixConn).SyscallConn()
	if closed == nil {
		closed = raw.Read(func(fd uintptr) bool {
			n, _, err = unix.Recvfrom(int(fd), b, unix.MSG_PEEK)
			if errors.Is(err, unix.ECONNRESET) { // reported once, ahead of the leader's last messages
				n, _, err = unix.Recvfrom(int(fd), b, unix.MSG_PEEK)
			}
			return !errors.Is(err, unix.EAGAIN)
		})
	}
	return n, cmp.Or(closed, err)
}

// CloseControl closes the socket of the session leader.
func (f *Files) CloseControl() {
	if f.Control != nil {
		_ = f.Control.Close()
		f.Control = nil
	}
}

// expire interrupts pending reads of the outputs.
func (f *Files) expire() {
	for _, c := range []*os.File{f.Out, f.Err} {
		_ = c.SetReadDeadline(time.Unix(1, 0)) // fails harmlessly for a nil file
	}
}
