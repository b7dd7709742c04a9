package rexec

import (
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// files are the two sides of a command's files.
type files struct {
	// for the spawn role: 0, 1, 2 and, with a terminal, the session leader's control socket, and a terminal that is
	// none of the first three
	child []*os.File

	term    *os.File // the terminal's master; also in, out
	in      *os.File // nil: the command's stdin is /dev/null
	out     *os.File
	err     *os.File // nil: stderr goes to the terminal
	control net.Conn // to the session leader; nil without a terminal
	tty     *commandTTY
	user    *terminalUser // of term or tty; nil: it has neither
	apart   bool          // that is not to be the one of its session
	pipes   [3]uint64     // the inodes of the standard streams that are pipes
}

// openFiles makes those of a command. The user owns them, so that a program may
// open /dev/stdout again.
func (c *commandIO) openFiles() (err error) {
	f, req := &c.files, c.req
	defer func() {
		if err != nil {
			f.closeChild()
			f.close()
		}
		for i, ours := range []*os.File{f.in, f.out, f.err} {
			if info, failed := ours.Stat(); failed == nil && ours != f.term {
				f.pipes[i] = info.Sys().(*syscall.Stat_t).Ino
			}
		}
	}()
	if req.term != nil {
		if err := c.openTerminal(); err != nil {
			return err
		}
		if req.files&splitStderr == 0 {
			return nil
		}
		f.child[2], f.err, err = pipe(req, false)
		return err
	}
	f.child = make([]*os.File, 3)
	terminals := uint8(0)
	if req.tty != nil {
		if err = c.openTTY(); err != nil {
			return err
		}
		terminals = req.tty.Files
	}
	switch {
	case terminals&1 != 0:
		f.child[0], err = f.tty.dup()
	case req.files&noStdin != 0:
		f.child[0], err = os.Open(os.DevNull)
	default:
		f.child[0], f.in, err = pipe(req, true)
	}
	for i, ours := range []**os.File{1: &f.out, 2: &f.err} {
		switch {
		case i == 0 || err != nil:
		case terminals>>i&1 != 0:
			f.child[i], err = f.tty.dup()
		default:
			f.child[i], *ours, err = pipe(req, false)
		}
	}
	if f.tty == nil || err != nil {
		return err
	}
	f.child = append(f.child, nil, nil)
	if f.control, f.child[3], err = openControl(); err == nil {
		f.child[4], err = f.tty.dup()
	}
	return err
}

func (c *commandIO) openTerminal() error {
	u, slave, err := c.terminals.open(c, c.req.term, false)
	if err != nil {
		return err
	}
	f := &c.files
	f.user, f.term, f.in, f.out = u, u.master, u.master, u.master
	f.child = []*os.File{slave, slave, slave, nil}
	f.control, f.child[3], err = openControl()
	return err
}

// openControl makes the socket to the session leader.
func openControl() (ours net.Conn, leader *os.File, err error) {
	return sys.SocketPair(unix.SOCK_SEQPACKET, "the session leader")
}

// terminal is the master of the command's controlling terminal, or nil.
func (f *files) terminal() *os.File {
	if f.tty != nil {
		return f.tty.master
	}
	return f.term
}

// pipe makes a pipe whose near end the runtime's poller serves. read tells
// that the child reads.
func pipe(req *request, read bool) (theirs, ours *os.File, err error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, fmt.Errorf("pipe: %w", err)
	}
	child, mine := fds[1], fds[0]
	if read {
		child, mine = fds[0], fds[1]
	}
	if err = unix.SetNonblock(mine, true); err == nil && req.spec.UID != 0 {
		err = unix.Fchown(child, int(req.spec.UID), int(req.spec.GID))
	}
	if err != nil {
		_ = unix.Close(child)
		_ = unix.Close(mine)
		return nil, nil, fmt.Errorf("pipe: %w", err)
	}
	return os.NewFile(uintptr(child), "|"), os.NewFile(uintptr(mine), "|"), nil
}

// closeChild closes what the process has got. The terminal is there three times.
func (f *files) closeChild() {
	closeAll(f.child...)
	f.child = nil
}

// close closes our side, which ends every goroutine that uses it.
func (f *files) close() {
	f.user.close()
	closeAll(f.in, f.out, f.err)
	if f.control != nil {
		_ = f.control.Close()
	}
	if f.tty != nil {
		_ = f.tty.slave.Close()
	}
}

// closeAll closes files, some of which may be nil or closed.
func closeAll(files ...*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// closeControl closes the socket of the session leader.
func (f *files) closeControl() {
	if f.control != nil {
		_ = f.control.Close()
		f.control = nil
	}
}

// expire makes the reads of outputs return.
func (f *files) expire() {
	for _, c := range []*os.File{f.out, f.err} {
		_ = c.SetReadDeadline(time.Unix(1, 0)) // nil refuses it
	}
}
