package stdio

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/pty"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// CommandTTY is the controlling terminal of a command whose stdin or stdout is redirected. It passes data through
// unchanged (EXTPROC). The caller's terminal copies its modes and does line editing, echo and signals. The caller
// sends input only while a process here waits for it.
type CommandTTY struct {
	Master, Slave *os.File // Slave stays open so that Master is not hung up
	name          string   // the slave's path
	keys          chan bool
	drained       chan struct{} // closed when all output from before the exit has been sent
}

func newCommandTTY(master, slave *os.File) *CommandTTY {
	return &CommandTTY{Master: master, Slave: slave, name: slave.Name(), keys: make(chan bool, 1),
		drained: make(chan struct{})}
}

func (c *CommandIO) openTTY() error {
	modes := c.Request.TTY.Term
	modes.Lflag |= unix.EXTPROC
	modes.Oflag &^= unix.OPOST // the caller's terminal processes the output
	u, slave, err := c.Terminals.open(c, &modes, true)
	if err == nil {
		c.User = u
		c.TTY = newCommandTTY(u.master, slave)
	}
	return err
}

// dup duplicates the slave for the command.
func (t *CommandTTY) dup() (*os.File, error) {
	fd, err := unix.FcntlInt(t.Slave.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), t.Slave.Name()), nil
}

// SetPending records whether the caller has input, replacing any earlier value.
func (t *CommandTTY) SetPending(keys bool) {
	select {
	case <-t.keys:
	default:
	}
	t.keys <- keys
}

// pumpTTY sends the terminal's output and mode changes to the caller.
func (c *CommandIO) pumpTTY() {
	t := c.TTY
	defer close(t.drained)
	if packet := c.unsent(protocol.KindTTYOutput); len(packet) > 0 {
		c.sendPacket(packet)
	}
	buf := make([]byte, 1+firstBuffer)
	for {
		n, err := c.User.read(buf, c.ended, c.Done)
		if err != nil || n == 0 {
			return
		}
		c.sendPacket(buf[:n])
	}
}

// sendPacket forwards a packet from the terminal: a type byte, then data.
func (c *CommandIO) sendPacket(packet []byte) {
	switch what := packet[0]; {
	case what == unix.TIOCPKT_DATA && len(packet) > 1:
		c.Write(protocol.Frame(protocol.KindTTYOutput, packet[1:]...))
	case what&pty.PacketModes != 0:
		c.sendModes()
	}
}

func (c *CommandIO) sendModes() {
	t := c.TTY
	m, err := pty.Modes(t.Master)
	if err != nil || c.User.Displaced() {
		return
	}
	if m.Lflag&unix.EXTPROC == 0 { // a migrated shell has restored the modes of its first terminal
		m.Lflag |= unix.EXTPROC
		m.Oflag &^= unix.OPOST
		_ = pty.SetModes(t.Master, m)
	}
	c.Write(protocol.Frame(protocol.KindTTYModes, protocol.AppendTerm(nil, protocol.TermOf(m))...))
}

// EndTTY sends the rest of what the command wrote to its terminal.
func (c *CommandIO) EndTTY() {
	t := c.TTY
	if t == nil {
		return
	}
	c.end()
	for { // the deadline below stops pumpTTY at once, so let it read everything first
		more := false
		if sys.Control(t.Master, func(fd int) error { more = poll.Readable(uintptr(fd)); return nil }) != nil ||
			!more {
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
	demandPollMin = time.Millisecond // between scans for a waiting reader
	demandPollMax = 16 * time.Millisecond
)

// watchTTY sends KindTTYWanted when the caller has input and a process here waits for it.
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
		if !c.Migrating() && t.hasReader(pid, c.Control != nil) { // a frozen reader only seems to wait
			pending = false
			c.Write(protocol.Frame(protocol.KindTTYWanted))
			continue
		}
		timer.Reset(pause)
		pause = retry.Next(pause, demandPollMax)
	}
}
