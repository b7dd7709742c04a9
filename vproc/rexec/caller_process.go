package rexec

import (
	"context"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

// self is the process that a caller is to all others: the one that runs it (own), or a surrogate that the role rexecd
// runs it for (held).
type callerProcess interface {
	// dial connects to the role node.
	dial(ctx context.Context) (*api.Client, error)
	// catch has the signals that go to the command told by next, until end is called.
	catch() (next func() (sys.Siginfo, error), end func(), err error)
	// foreground reports whether it is in that of a terminal.
	foreground(terminal *os.File) bool
	// stop stops it, with its process group or alone, and returns when it is continued; false: it was not stopped.
	stop(group bool, sig unix.Signal) bool
	// linger has somebody else pass on the outputs that descendants of the command hold (heldStdout, heldStderr), so
	// that it can end as the command did. It reports whether there is somebody.
	linger(outputs byte) bool
	// asUser calls f, which uses the standard streams.
	asUser(f func())
	// note keeps a change of what a successor would have to know.
	record(change func(*protocol.Progress))
}

// own is the process that runs a caller.
type currentProcess struct{ *caller }

func (c currentProcess) dial(ctx context.Context) (*api.Client, error) {
	if c.opts.Socket != "" {
		return api.DialPath(ctx, c.opts.Socket)
	}
	return api.Dial(ctx)
}

func (currentProcess) foreground(terminal *os.File) bool { return pty.Foreground(terminal) }

func (currentProcess) asUser(f func()) { f() }

func (currentProcess) record(func(*protocol.Progress)) {}
