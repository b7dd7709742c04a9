package stdio

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// inputPage is the initial size of the stdin pipe. A one-page pipe is writable only when it is empty, which shows when
// the command has read everything. Unread input stays with the caller; see Credit.
const inputPage = 4 << 10

// inputState tracks the input delivered to a command.
type inputState struct {
	written uint64 // bytes written to the pipe
	acked   uint64 // bytes reported to the caller as consumed
	done    chan struct{}
	closed  bool   // the pipe was closed to signal EOF
	rest    []byte // data taken from the queue but not written
}

// feed writes the caller's input to the command's stdin, and reports how much the command has consumed.
func (c *CommandIO) feed() {
	defer close(c.fed.done)
	slow := c.Term == nil && (c.fed.written <= exactWindow || c.Request.Exact) && setPipe(c.in, inputPage) == nil
	if !slow && c.recovered {
		growPipe(c.in)
	}
	if n := int(c.fed.written - c.fed.acked); n > 0 { // written by the previous rexecd
		if slow && !c.awaitEmpty() {
			return
		}
		c.acknowledge(n)
	}
	for {
		data, end, ok := c.Stdin.take()
		if !ok {
			return
		}
		for len(data) > 0 {
			if slow && c.fed.written >= exactWindow && !c.Request.Exact {
				slow = false
				growPipe(c.in)
			}
			part := data
			if slow {
				part = data[:min(len(data), inputPage)]
			}
			n, err := c.writeInput(part)
			c.fed.written += uint64(n)
			if err != nil || slow && !c.awaitEmpty() { // the command has closed stdin or exited
				c.fed.rest = data[n:]
				return
			}
			data = data[n:]
			c.acknowledge(n)
		}
		if end {
			c.endInput()
			return
		}
	}
}

func (c *CommandIO) writeInput(b []byte) (int, error) {
	if c.journal == nil {
		return c.in.Write(b)
	}
	return c.journal.WriteInput(c.in, b)
}

// acknowledge tells the caller that the command has consumed n bytes.
func (c *CommandIO) acknowledge(n int) {
	c.Stdin.done(n) // before the caller gets new credit
	c.fed.acked += uint64(n)
	c.Write(protocol.Frame(protocol.KindCredit, binary.BigEndian.AppendUint32(nil, uint32(n))...))
}

func (c *CommandIO) closeInput() {
	c.journal.Release(persist.Stdin)
	_ = c.in.Close()
}

// awaitEmpty waits until the stdin pipe is empty. It returns false if the pipe can no longer be read.
func (c *CommandIO) awaitEmpty() bool {
	raw, err := c.in.SyscallConn()
	if err != nil {
		return false
	}
	left := 0
	err = raw.Write(func(fd uintptr) bool {
		events := sys.Events(int(fd), unix.POLLOUT)
		left, err = unix.IoctlGetInt(int(fd), unix.TIOCINQ)
		return left == 0 || err != nil || events&unix.POLLERR != 0
	})
	return err == nil && left == 0
}

// FinishInput closes the stdin of a command that has exited, and corrects the caller's count of consumed bytes.
func (c *CommandIO) FinishInput() {
	if c.in == nil || c.Term != nil {
		return
	}
	if !c.stopFeed() || c.fed.closed {
		return
	}
	left := 0
	_ = sys.Control(c.in, func(fd int) (err error) { left, err = unix.IoctlGetInt(fd, unix.TIOCINQ); return err })
	if taken := c.fed.written - uint64(left); taken != c.fed.acked {
		c.Write(protocol.Frame(protocol.KindCredit, binary.BigEndian.AppendUint64(nil, taken)...))
	}
	c.closeInput() // remaining readers get EOF
}

// ReturnInput sends the unread input of a migrated command back to the caller. pipe is the read end of its stdin.
func (c *CommandIO) ReturnInput(pipe *os.File) {
	if c.in != nil && !c.stopFeed() { // a recovered command may have closed it before
		return
	}
	c.closeInput()
	var pieces [][]byte // they stay in the pipe for the next rexecd, until all are sent
	if sys.Control(pipe, func(fd int) (err error) { pieces, err = sys.PeekPipe(fd); return err }) != nil {
		c.journal.Drop()
		all, _ := io.ReadAll(pipe) // the pipe has no writer left
		pieces = [][]byte{all}
	}
	unread, sent := slices.Concat(pieces...), c.journal.State().Handover
	c.Write(protocol.Frame(protocol.KindCredit,
		binary.BigEndian.AppendUint64(nil, c.fed.written-uint64(len(unread)))...))
	queued, ended := c.Stdin.remaining()
	unread = slices.Concat(unread, c.fed.rest, queued)
	for part := range slices.Chunk(unread[min(sent.Returned, len(unread)):], protocol.MaxData) {
		c.Write(protocol.Frame(protocol.KindStdin, part...))
	}
	if ended && !sent.ReturnedEOF {
		c.Write(protocol.Frame(protocol.KindStdinEOF))
	}
	c.journal.Release(persist.UnreadInput)
	_, _ = io.Copy(io.Discard, pipe) // a child that stays must not read it too
}

// stopFeed stops feed and reports whether it has returned.
func (c *CommandIO) stopFeed() bool {
	c.Stdin.Close()
	_ = c.in.SetWriteDeadline(time.Unix(1, 0))
	return c.Await(c.fed.done)
}

// endInput delivers EOF to the command.
func (c *CommandIO) endInput() {
	if c.Term == nil {
		c.fed.closed = true
		c.closeInput()
		return
	}
	if cc := c.Request.Term.Cc; len(cc) > unix.VEOF {
		c.journal.TypeEOF(c.Term, cc[unix.VEOF])
	}
}

// States of the caller's input, which decide whether a process can return home.
const (
	InputLost  = iota // input is in flight and cannot be put back
	InputIdle         // no input is in flight, but some may be in the command's pipe
	InputExact        // the caller still has all unread input
)

// CheckInput fails if a migration would lose input. input is the state that the caller reported.
func (c *CommandIO) CheckInput(home bool, input byte) error {
	_, ended := c.Stdin.remaining()
	if home &&
		(input == InputLost || input == InputIdle && c.Term == nil && !c.Request.Exact && (ended || hasData(c.in))) {
		return errors.New("unread input is in transit and cannot be returned to the home node")
	}
	return nil
}

// TypedInTransit reports whether the caller has sent terminal input that is still on its way to a reader: to Term, or
// to the process that has waited for it on TTY.
func (c *CommandIO) TypedInTransit() bool {
	return c.TTY != nil && c.TTY.hasInput() && !c.User.Displaced() || c.Term != nil && !c.Stdin.empty()
}

// hasData reports whether f has unread data. f may be nil.
func hasData(f *os.File) bool {
	n := 0
	if f != nil {
		_ = sys.Control(f, func(fd int) (err error) { n, err = unix.IoctlGetInt(fd, unix.TIOCINQ); return err })
	}
	return n > 0
}
