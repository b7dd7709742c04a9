package client

import (
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/holder"
)

// The command of `ssi lock` is stopped while the client is suspended, and killed if its lock is lost. `ssi lock`
// cannot do that itself: its own code is in the file system that has stopped answering.

// supervise answers the ioctl sys.CFSSupervise.
func (q *request) supervise(o *openFile) unix.Errno {
	command, tid := holder.Command{File: q.fileID(o.inode)}, int(q.PID)
	if e := q.scanProc(func() (err error) {
		command.Supervisor, command.UID, err = holder.ProcessOf(tid)
		return err
	}); e != 0 {
		return e
	}
	q.pruneCommands()
	q.commands[o] = command
	value, _ := json.Marshal(command) // plain data
	q.saveState(stateKey(keyCommand, o.handle, ""), value)
	q.Result(0, nil)
	return 0
}

func (c *Client) loadCommands(entries [][2][]byte) {
	for _, e := range entries {
		var command holder.Command
		handle := binary.BigEndian.Uint64(e[0])
		if o := c.opens[handle]; o != nil && json.Unmarshal(e[1], &command) == nil {
			c.commands[o], c.commandsStopped = command, true // the last daemon may have stopped it
		} else {
			c.deleteState(keyCommand, handle, "")
		}
	}
}

func (c *Client) forgetCommand(o *openFile) {
	delete(c.commands, o)
	c.deleteState(keyCommand, o.handle, "")
}

// pruneCommands forgets the commands whose lock files are closed.
func (c *Client) pruneCommands() {
	for o := range c.commands {
		if c.opens[o.handle] != o {
			c.forgetCommand(o)
		}
	}
}

// signalCommands signals all commands in the background, after the signals of earlier calls.
func (c *Client) signalCommands(sig unix.Signal) {
	if c.pruneCommands(); len(c.commands) == 0 {
		return
	}
	commands, previous, done := slices.Collect(maps.Values(c.commands)), c.signalled, make(chan struct{})
	c.signalled = done
	c.jobs.Go(func() {
		defer close(done)
		<-previous
		if err := holder.Signal(commands, sig); err != nil {
			c.config.Log.Error("cannot signal the commands of ssi lock", "op", "cfs", "signal", sig, "err", err)
		}
	})
}

// killCommands kills the commands if their locks are lost. It is called before a new session begins, whose commands
// would be mistaken for these. It releases Client.mu meanwhile.
func (c *Client) killCommands() {
	c.pruneCommands()
	lost := slices.DeleteFunc(slices.Collect(maps.Keys(c.commands)), func(o *openFile) bool { return !o.revoked })
	if len(lost) == 0 {
		return
	}
	c.signalCommands(unix.SIGSTOP) // otherwise a process could fork a child that is orphaned before it is found
	c.signalCommands(unix.SIGKILL)
	if !c.sleep(c.signalled, time.After(procScanTimeout)) {
		// The search may be waiting for a process that needs the new session. SIGCONT is queued behind it.
		c.config.Log.Warn("the commands of ssi lock are still being killed", "op", "cfs", "mount", c.config.Name)
	}
	for _, o := range lost {
		c.forgetCommand(o)
	}
}
