package rexec

import (
	"os"
	"sync"
	"sync/atomic"

	"ssi/internal/id"
)

// commandConfig connects a CommandIO to its command.
type commandConfig struct {
	req       *request
	from      id.Node // the caller's node, or 0 for this node
	terminals *terminalTable

	write   func(frame []byte)         // sends a frame to the caller
	await   func(<-chan struct{}) bool // waits for a channel; returns false if the command fails or disconnects first
	leaving func() bool                // reports whether the command is migrating

	done   <-chan struct{} // closed when the link to the caller has ended
	failed <-chan struct{} // closed when the command must be terminated
	exited <-chan struct{} // closed when the exit or migration has been reported to the caller
}

// commandIO copies data between a command's files and its caller. It runs in rexecd on the command's node.
type commandIO struct {
	commandConfig
	files
	stdin *queue // input that has been received but not yet written

	fed      input         // owned by feed until fed.done is closed
	ended    chan struct{} // closed by end, when the terminal no longer needs to be read
	end      func()
	held     atomic.Uint32  // see HeldOutputs
	draining *latch         // counts outputs that may still contain data written before the exit
	outputs  *latch         // counts open outputs
	pumps    sync.WaitGroup // one goroutine per output
}

// newCommandIO returns a CommandIO without files. Call Open and then Start.
func newCommandIO(config commandConfig) *commandIO {
	ended := make(chan struct{})
	return &commandIO{
		commandConfig: config, stdin: newQueue(stdinWindow), fed: input{done: make(chan struct{})},
		ended: ended, end: sync.OnceFunc(func() { close(ended) }),
	}
}

// expectReturnedInput makes room for the unread input that a migrated process's previous node returned to the caller.
func (c *commandIO) expectReturnedInput() { c.stdin.limit += pipeSize }

// unshareTerminal reopens the files with a private terminal, if the command was going to share its session's terminal.
func (c *commandIO) unshareTerminal() error {
	if c.user == nil || c.user.owner == (terminalOwner{}) {
		return nil
	}
	c.closeChild()
	c.close()
	c.files = files{apart: true}
	return c.openFiles()
}

// start begins to copy data for process pid. Wait waits for the output goroutines; the others are added to g.
func (c *commandIO) start(g *sync.WaitGroup, pid int32) {
	n := 0
	for _, f := range []*os.File{c.out, c.err} {
		if f != nil {
			n++
		}
	}
	c.draining, c.outputs = newLatch(n), newLatch(n)
	if c.err != nil {
		c.pumps.Go(func() { c.pump(kindStderr, c.err) })
	}
	if c.out != nil { // otherwise stdout is the controlling terminal
		c.pumps.Go(func() { c.pump(kindStdout, c.out) })
	}
	if c.in != nil {
		g.Go(c.feed)
	}
	if c.tty != nil {
		g.Go(c.pumpTTY)
		g.Go(func() { c.watchTTY(pid) })
	}
}

// flushed reports whether the output pipes and the terminal are empty.
func (c *commandIO) flushed() bool { return !waits(c.out) && !waits(c.err) && !waits(c.terminal()) }

// drainOutputs sends the rest of what the command wrote before it exited or migrated, and closes the returned channel
// when that is done. Later output comes from other processes that hold the files.
func (c *commandIO) drainOutputs(migrated bool) <-chan struct{} {
	if !migrated || c.tty == nil {
		c.end()
	}
	c.expire()
	return c.draining.open
}

// heldOutputs returns the outputs that other processes still hold, as HeldStdout and HeldStderr bits. It is valid once
// DrainOutputs has completed.
func (c *commandIO) heldOutputs() byte { return byte(c.held.Load()) }

// outputsClosed returns a channel that is closed when all processes have closed the outputs.
func (c *commandIO) outputsClosed() <-chan struct{} { return c.outputs.open }

// wait waits for the output goroutines. Close makes them exit.
func (c *commandIO) wait() { c.pumps.Wait() }
