package stdio

import (
	"os"
	"sync"
	"sync/atomic"

	"ssi/internal/id"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// CommandConfig connects a CommandIO to its command.
type CommandConfig struct {
	Request   *protocol.Request
	From      id.Node // the caller's node, or 0 for this node
	Terminals *TerminalTable

	Write func(frame []byte) // sends a frame to the caller
	// waits for a channel; returns false if the command fails or disconnects first
	Await     func(<-chan struct{}) bool
	Migrating func() bool // reports whether the command is migrating

	Done   <-chan struct{} // closed when the link to the caller has ended
	Failed <-chan struct{} // closed when the command must be terminated
	Exited <-chan struct{} // closed when the exit or migration has been reported to the caller
}

// CommandIO copies data between a command's files and its caller. It runs in rexecd on the command's node.
type CommandIO struct {
	CommandConfig
	Files
	Stdin *Queue // input that has been received but not yet written

	journal   *persist.Journal // may be nil
	recovered bool             // the previous rexecd started the command

	fed      inputState    // owned by feed until fed.done is closed
	ended    chan struct{} // closed by end, when the terminal no longer needs to be read
	end      func()
	held     atomic.Uint32  // see HeldOutputs
	draining *latch         // counts outputs that may still contain data written before the exit
	outputs  *latch         // counts open outputs
	pumps    sync.WaitGroup // one goroutine per output
}

// NewCommandIO returns a CommandIO without files. Call Open and then Start.
func NewCommandIO(config CommandConfig) *CommandIO {
	ended := make(chan struct{})
	return &CommandIO{
		CommandConfig: config, Stdin: newQueue(protocol.StdinWindow), fed: inputState{done: make(chan struct{})},
		ended: ended, end: sync.OnceFunc(func() { close(ended) }),
	}
}

// ExpectReturnedInput makes room for the unread input that a migrated process's previous node returned to the caller.
func (c *CommandIO) ExpectReturnedInput() { c.Stdin.limit += pipeSize }

// UnshareTerminal reopens the files with a private terminal, if the command was going to share its session's terminal.
func (c *CommandIO) UnshareTerminal() error {
	if c.User == nil || c.User.owner == (terminalOwner{}) {
		return nil
	}
	c.CloseChild()
	c.Close()
	c.Files = Files{private: true}
	return c.Open()
}

// Start begins to copy data for process pid. Wait waits for the output goroutines; the others are added to g.
func (c *CommandIO) Start(g *sync.WaitGroup, pid int32) {
	n := 0
	for _, f := range []*os.File{c.Out, c.Err} {
		if f != nil {
			n++
		}
	}
	if c.recovered && c.User != nil {
		c.User.ensureReader()
	}
	c.draining, c.outputs = newLatch(n), newLatch(n)
	if c.Err != nil {
		c.pumps.Go(func() { c.pump(protocol.KindStderr, c.Err) })
	}
	if c.Out != nil { // otherwise stdout is the controlling terminal
		c.pumps.Go(func() { c.pump(protocol.KindStdout, c.Out) })
	}
	if c.in != nil {
		g.Go(c.feed)
	}
	if c.TTY != nil {
		g.Go(c.pumpTTY)
		g.Go(func() { c.watchTTY(pid) })
	}
}

// Flushed reports whether the output pipes and the terminal are empty.
func (c *CommandIO) Flushed() bool {
	return !hasData(c.Out) && !hasData(c.Err) && !hasData(c.Terminal())
}

// DrainOutputs sends the rest of what the command wrote before it exited or migrated, and closes the returned channel
// when that is done. Later output comes from other processes that hold the files.
func (c *CommandIO) DrainOutputs(migrated bool) <-chan struct{} {
	if !migrated || c.TTY == nil {
		c.end()
	}
	c.expire()
	return c.draining.open
}

// HeldOutputs returns the outputs that other processes still hold, as HeldStdout and HeldStderr bits. It is valid once
// DrainOutputs has completed.
func (c *CommandIO) HeldOutputs() byte { return byte(c.held.Load()) }

// OutputsClosed returns a channel that is closed when all processes have closed the outputs.
func (c *CommandIO) OutputsClosed() <-chan struct{} { return c.outputs.open }

// CloseOutput closes the output that is sent in frames of kind k, so that its writers get EPIPE.
func (c *CommandIO) CloseOutput(k protocol.Kind) {
	switch k {
	case protocol.KindStdout:
		c.journal.Release(persist.Stdout)
		_ = c.Out.Close()
	case protocol.KindStderr:
		c.journal.Release(persist.Stderr)
		_ = c.Err.Close()
	}
}

// Close closes rexecd's ends of all files, including the copies in the journal.
func (c *CommandIO) Close() {
	c.journal.Drop()
	c.Files.Close()
}

// CloseStreams is like Close, but the next rexecd can still resume the link to the caller.
func (c *CommandIO) CloseStreams() {
	c.journal.Release(persist.Stdin, persist.Stdout, persist.Stderr, persist.Master, persist.Slave)
	c.Files.Close()
}

// Wait waits for the output goroutines. Close makes them exit.
func (c *CommandIO) Wait() { c.pumps.Wait() }

// latch closes its channel after n calls of done.
type latch struct {
	n    atomic.Int32
	open chan struct{}
}

func newLatch(n int) *latch {
	l := &latch{open: make(chan struct{})}
	l.n.Store(int32(n))
	if n == 0 {
		close(l.open)
	}
	return l
}

func (l *latch) done() {
	if l.n.Add(-1) == 0 {
		close(l.open)
	}
}
