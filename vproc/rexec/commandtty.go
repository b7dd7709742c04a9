package rexec

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/pty"
	"ssi/internal/sys"
)

// commandTTY is the controlling terminal of a command whose stdin or stdout is something
// else. Editing of lines, echo and signals are made by the caller's terminal, which has the
// modes of this one: this one passes all on as it is (EXTPROC). The caller sends input only when
// somebody here waits for it.
type commandTTY struct {
	master, slave *os.File // the slave is kept open, so that the master lasts
	keys          chan bool
	drained       chan struct{} // closed when all is sent that was written before the end
}

func (c *commandIO) openTTY() error {
	modes := c.req.tty.Term
	modes.Lflag |= unix.EXTPROC
	modes.Oflag &^= unix.OPOST // as the caller's does it
	u, slave, err := c.terminals.open(c, &modes, true)
	if err == nil {
		c.user = u
		c.tty = &commandTTY{master: u.master, slave: slave, keys: make(chan bool, 1), drained: make(chan struct{})}
	}
	return err
}

// dup is the slave once more, for the command.
func (t *commandTTY) dup() (*os.File, error) {
	fd, err := unix.FcntlInt(t.slave.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), t.slave.Name()), nil
}

// pending notes whether the caller has input. Only the last word counts.
func (t *commandTTY) pending(keys bool) {
	select {
	case <-t.keys:
	default:
	}
	t.keys <- keys
}

// pumpTTY sends what is written to the terminal, and how its modes change.
func (c *commandIO) pumpTTY() {
	t := c.tty
	defer close(t.drained)
	buf := make([]byte, headSize+firstBuffer)
	for {
		n, err := c.user.read(buf[headSize-1:], c.ended, c.done) // a packet: what it is, and bytes
		if err != nil || n == 0 {
			return
		}
		switch what := buf[headSize-1]; {
		case what == unix.TIOCPKT_DATA && n > 1:
			putHead(buf, kindTTYOutput, n-1)
			c.write(buf[:headSize+n-1])
		case what&pty.PacketModes != 0:
			c.tellModes()
		}
	}
}

func (c *commandIO) tellModes() {
	t := c.tty
	m, err := pty.Modes(t.master)
	if err != nil || c.user.displaced() {
		return
	}
	if m.Lflag&unix.EXTPROC == 0 {
		m.Lflag |= unix.EXTPROC
		_ = pty.SetModes(t.master, m)
	}
	c.write(frame(kindTTYModes, appendTerm(nil, termOf(m))...))
}

// endTTY sends the rest of what the command wrote to its terminal.
func (c *commandIO) endTTY() {
	t := c.tty
	if t == nil {
		return
	}
	c.end()
	for { // the pump stops at once, and not before it has read all
		more := false
		if sys.Control(t.master, func(fd int) error { more = readable(uintptr(fd)); return nil }) != nil || !more {
			break
		}
		select {
		case <-t.drained:
			return
		case <-c.done:
			return
		case <-c.failed:
			return
		case <-time.After(time.Millisecond):
		}
	}
	_ = t.master.SetReadDeadline(time.Unix(1, 0))
	_ = c.await(t.drained)
	c.user.leave(true)
}

const (
	askFirst = time.Millisecond // between looks whether somebody waits for input
	askLast  = 16 * time.Millisecond
)

// watchTTY tells the caller when it has input and somebody here waits for it.
func (c *commandIO) watchTTY(pid int32) {
	t := c.tty
	timer := time.NewTimer(0)
	defer timer.Stop()
	pending, pause := false, askFirst
	for {
		select {
		case pending = <-t.keys:
			pause = askFirst
		case <-timer.C:
		case <-c.done:
			return
		}
		if !pending {
			timer.Stop()
			continue
		}
		if t.waitedFor(pid, c.control != nil) {
			pending = false
			c.write(frame(kindTTYWanted))
			continue
		}
		timer.Reset(pause)
		pause = min(2*pause, askLast)
	}
}
