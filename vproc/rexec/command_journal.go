package rexec

import (
	"encoding/json"
	"os"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// commandInfo is the constant part of a command's journal.
type commandInfo struct {
	From     id.Node
	PID      int32            // 0 if it is in persist.State
	Request  protocol.Request // without the arguments and the environment
	Identity proc.Place
	Migrated bool
	Children []proc.Place
	Pipes    [3]uint64
}

// journalBeforeExec stores the journal of a placed command before its program can run.
func (c *command) journalBeforeExec(pidfd *os.File) {
	place := c.req.Spec.Place
	c.killIfFenced(pidfd)
	c.runner.procs.forgetExits(place.PID)
	if c.createJournal(place.PID, pidfd, place); !c.storeJournal() {
		c.dropStart()
	}
}

// journalBeforeSpawn is the same for a command that gets a new PID. It returns the argument for Spawner.SpawnRecorded.
func (c *command) journalBeforeSpawn() func(*os.File) *sys.Mmsg {
	if c.createJournal(0, nil, proc.Place{}); !c.storeJournal() {
		c.dropStart()
		return nil
	}
	return func(conn *os.File) *sys.Mmsg {
		sent := c.journal.BeginSpawn(conn)
		if !c.journal.Resumable() {
			c.dropStart()
		}
		return sent
	}
}

// cancelJournal undoes journalBeforeExec or journalBeforeSpawn, if one was called.
func (c *command) cancelJournal() {
	if c.journal == nil {
		return
	}
	if !c.trampoline.Canceled() || c.family.Undo != nil { // otherwise the next rexecd may start the command
		c.dropStart()
	}
	c.io.CloseJournal()
	c.runner.mu.Lock()
	defer c.runner.mu.Unlock()
	c.journal = nil
}

// startJournal lets the next rexecd resume a command that is already running.
func (c *command) startJournal() {
	c.createJournal(c.p.pid, c.p.pidfd, c.identity)
	c.recordLink()
	c.storeJournal()
}

// recordLink makes the link use the journal, if there is one.
func (c *command) recordLink() {
	if c.journal != nil {
		sent := c.conn.(resumableLink).Record(c.journal)
		c.journal.Update(func(s *persist.State) { s.Sent = sent })
	}
}

// storeJournal reports whether the next rexecd will find a journal.
func (c *command) storeJournal() bool {
	if c.journal == nil {
		return false
	}
	err := c.journal.Store(c.runner.store)
	if err != nil {
		c.warnNoJournal(err)
	}
	return err == nil
}

func (c *command) warnNoJournal(err error) {
	c.runner.log.Warn("cannot store a command's journal; it will not survive a rexecd crash",
		"op", "rexec", "command", c.req.Name(), "err", err)
}

// createJournal sets c.journal, unless the command needs state that ends with this rexecd.
func (c *command) createJournal(pid int32, pidfd *os.File, identity proc.Place) {
	r := c.runner
	if _, resumable := c.conn.(resumableLink); !resumable || r.store == nil {
		return
	}
	r.mu.Lock()
	info := commandInfo{From: c.from, PID: pid, Request: *c.req, Identity: identity,
		Migrated: c.committed != nil, Children: c.family.Children, Pipes: c.io.Pipes}
	r.mu.Unlock()
	spec := &info.Request.Spec
	*spec = proc.Spec{Argv: spec.Argv[:1], Path: spec.Path, Dir: spec.Dir,
		UID: spec.UID, GID: spec.GID, Place: spec.Place}
	var j *persist.Journal
	description, err := json.Marshal(&info)
	if err == nil {
		j, err = c.io.CreateJournal(description, pidfd, c.trampoline.File, identity.PID == 0)
	}
	if err != nil {
		c.warnNoJournal(err)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	c.journal = j
	j.Update(func(s *persist.State) { s.Session = c.req.Session })
}
