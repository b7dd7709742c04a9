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
	"ssi/vproc/rexec/protocol"
)

// inputPage is how much of stdin a command gets at first, each time that it has taken all:
// what it leaves is the next program's at home (credit). A pipe of one page can be written
// to when it is empty, and not before.
const inputPage = 4 << 10

// input is what a command got of its stdin.
type inputState struct {
	written uint64 // written to the pipe
	acked   uint64 // of these, what the caller was told of as taken
	done    chan struct{}
	closed  bool   // the end of the input is told to the command
	rest    []byte // what was taken from the queue and not given
}

// feed writes what the caller sends to the command's stdin, and tells how much the command
// has taken.
func (c *CommandIO) feed() {
	defer close(c.fed.done)
	slow := c.Term == nil && setPipe(c.in, inputPage) == nil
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
			n, err := c.in.Write(part)
			c.fed.written += uint64(n)
			if err != nil || slow && !c.awaitEmpty() { // the command has closed it, or ended
				c.fed.rest = data[n:]
				return
			}
			data = data[n:]
			c.Stdin.done(n) // before the caller can know
			c.fed.acked += uint64(n)
			c.Write(protocol.Frame(protocol.KindCredit, binary.BigEndian.AppendUint32(nil, uint32(n))...))
		}
		if end {
			c.endInput()
			return
		}
	}
}

// emptied waits until the command has taken all that is in its stdin, and reports false if
// nobody can any more.
func (c *CommandIO) awaitEmpty() bool {
	raw, err := c.in.SyscallConn()
	if err != nil {
		return false
	}
	left := 0
	err = raw.Write(func(fd uintptr) bool {
		p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}
		_, perr := unix.Poll(p, 0)
		left, err = unix.IoctlGetInt(int(fd), unix.TIOCINQ)
		return left == 0 || err != nil || perr != nil || p[0].Revents&unix.POLLERR != 0
	})
	return err == nil && left == 0
}

// settleInput ends the input of a command that has ended, and tells how much of it was
// taken, if the caller thinks otherwise.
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
	_ = c.in.Close() // for others that still read
}

// returnInput sends the unread input of a migrated command back to the caller. pipe is the read end of its stdin.
func (c *CommandIO) ReturnInput(pipe *os.File) {
	if !c.stopFeed() {
		return
	}
	_ = c.in.Close()
	unread, _ := io.ReadAll(pipe) // it has no writer any more
	c.Write(protocol.Frame(protocol.KindCredit, binary.BigEndian.AppendUint64(nil, c.fed.written-uint64(len(unread)))...))
	queued, ended := c.Stdin.remaining()
	for part := range slices.Chunk(slices.Concat(unread, c.fed.rest, queued), protocol.MaxData) {
		c.Write(protocol.Frame(protocol.KindStdin, part...))
	}
	if ended {
		c.Write(protocol.Frame(protocol.KindStdinEOF))
	}
}

// stopFeed ends feed, and reports whether that has ended.
func (c *CommandIO) stopFeed() bool {
	c.Stdin.Close()
	_ = c.in.SetWriteDeadline(time.Unix(1, 0))
	return c.Await(c.fed.done)
}

// endInput makes the command read the end of its stdin.
func (c *CommandIO) endInput() {
	if c.Term == nil {
		c.fed.closed = true
		_ = c.in.Close()
		return
	}
	if cc := c.Request.Term.Cc; len(cc) > unix.VEOF {
		_, _ = c.Term.Write(cc[unix.VEOF : unix.VEOF+1])
	}
}

// What becomes of the input when a process comes home.
const (
	InputLost  = iota // some is under way, and cannot be put back
	InputIdle         // none is, unless it waits there
	InputExact        // what the process has not read is still here
)

// checkInput fails if a move would lose some; input is what the caller has said.
func (c *CommandIO) CheckInput(home bool, input byte) error {
	_, ended := c.Stdin.remaining()
	if home &&
		(input == InputLost || input == InputIdle && c.Term == nil && !c.Request.Exact && (ended || hasData(c.in))) {
		return errors.New("input that it has not read is under way, and cannot be put back at home")
	}
	return nil
}

// waits reports whether there are bytes in a file, which may be nil.
func hasData(f *os.File) bool {
	n := 0
	if f != nil {
		_ = sys.Control(f, func(fd int) (err error) { n, err = unix.IoctlGetInt(fd, unix.TIOCINQ); return err })
	}
	return n > 0
}
