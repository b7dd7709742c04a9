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

// callerProcess is the process that a caller acts as: either currentProcess, or a surrogate (hostedCaller).
type callerProcess interface {
	// dial connects to the node daemon.
	dial(ctx context.Context) (*api.Client, error)
	// catch catches the signals to forward. next returns them until end is called.
	catch() (next func() (sys.Siginfo, error), end func(), err error)
	// foreground reports whether the process is in a terminal's foreground.
	foreground(terminal *os.File) bool
	// stop stops the process or its whole group, and waits for SIGCONT. It returns false if the stop did not happen.
	stop(group bool, sig unix.Signal) bool
	// linger passes the outputs that the command's descendants hold (HeldStdout, HeldStderr) to an output forwarder,
	// so that the process can exit. It reports whether that succeeded.
	linger(outputs byte) bool
	// asUser calls f with the credentials for using the standard streams.
	asUser(f func())
	// record updates the state that a restarted rexecd needs.
	record(change func(*protocol.Progress))
}

// currentProcess is the callerProcess of a caller that runs in its own process.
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
