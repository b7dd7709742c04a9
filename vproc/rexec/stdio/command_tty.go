package stdio

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// commandTTY is the controlling terminal of a command whose stdin or stdout is something
// else. Editing of lines, echo and signals are made by the caller's terminal, which has the
// modes of this one: this one passes all on as it is (EXTPROC). The caller sends input only when
// somebody here waits for it.
type CommandTTY struct {
	Master, Slave *os.File // the slave is kept open, so that the master lasts
	keys          chan bool
	drained       chan struct{} // closed when all is sent that was written before the end
}

func (c *CommandIO) openTTY() error {
	modes := c.Request.TTY.Term
	modes.Lflag |= unix.EXTPROC
	modes.Oflag &^= unix.OPOST // as the caller's does it
	u, slave, err := c.Terminals.open(c, &modes, true)
	if err == nil {
		c.User = u
		c.TTY = &CommandTTY{Master: u.master, Slave: slave, keys: make(chan bool, 1), drained: make(chan struct{})}
	}
	return err
}

// dup is the slave once more, for the command.
func (t *CommandTTY) dup() (*os.File, error) {
	fd, err := unix.FcntlInt(t.Slave.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), t.Slave.Name()), nil
}

// pending notes whether the caller has input. Only the last word counts.
func (t *CommandTTY) SetPending(keys bool) {
	select {
	case <-t.keys:
	default:
	}
	t.keys <- keys
}

// pumpTTY sends what is written to the terminal, and how its modes change.
func (c *CommandIO) pumpTTY() {
	t := c.TTY
	defer close(t.drained)
	buf := make([]byte, protocol.HeadSize+firstBuffer)
	for {
		n, err := c.User.read(buf[protocol.HeadSize-1:], c.ended, c.Done) // a packet: what it is, and bytes
		if err != nil || n == 0 {
			return
		}
		switch what := buf[protocol.HeadSize-1]; {
		case what == unix.TIOCPKT_DATA && n > 1:
			protocol.PutHead(buf, protocol.KindTTYOutput, n-1)
			c.Write(buf[:protocol.HeadSize+n-1])
		case what&pty.PacketModes != 0:
			c.sendModes()
		}
	}
}

func (c *CommandIO) sendModes() {
	t := c.TTY
	m, err := pty.Modes(t.Master)
	if err != nil || c.User.Displaced() {
		return
	}
	if m.Lflag&unix.EXTPROC == 0 {
		m.Lflag |= unix.EXTPROC
		_ = pty.SetModes(t.Master, m)
	}
	c.Write(protocol.Frame(protocol.KindTTYModes, protocol.AppendTerm(nil, protocol.TermOf(m))...))
}

// endTTY sends the rest of what the command wrote to its terminal.
func (c *CommandIO) EndTTY() {
	t := c.TTY
	if t == nil {
		return
	}
	c.end()
	for { // the pump stops at once, and not before it has read all
		more := false
		if sys.Control(t.Master, func(fd int) error { more = poll.Readable(uintptr(fd)); return nil }) != nil || !more {
			break
		}
		select {
		case <-t.drained:
			return
		case <-c.Done:
			return
		case <-c.Failed:
			return
		case <-time.After(time.Millisecond):
		}
	}
	_ = t.Master.SetReadDeadline(time.Unix(1, 0))
	_ = c.Await(t.drained)
	c.User.leave(true)
}

const (
	demandPollMin = time.Millisecond // between looks whether somebody waits for input
	demandPollMax = 16 * time.Millisecond
)

// watchTTY tells the caller when it has input and somebody here waits for it.
func (c *CommandIO) watchTTY(pid int32) {
	t := c.TTY
	timer := time.NewTimer(0)
	defer timer.Stop()
	pending, pause := false, demandPollMin
	for {
		select {
		case pending = <-t.keys:
			pause = demandPollMin
		case <-timer.C:
		case <-c.Done:
			return
		}
		if !pending {
			timer.Stop()
			continue
		}
		if t.hasReader(pid, c.Control != nil) {
			pending = false
			c.Write(protocol.Frame(protocol.KindTTYWanted))
			continue
		}
		timer.Reset(pause)
		pause = min(2*pause, demandPollMax)
	}
}
