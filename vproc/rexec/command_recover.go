package rexec

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/standin"
)

// commandsName is the name under which PID 1 keeps the journals and each storedStart.
const commandsName = "commands"

// errObstacle describes a command that had long started, but whose state cannot be restored.
var errObstacle = errors.New("its state is incomplete")

// commandInfo is the constant part of a command's journal.
type commandInfo struct {
	From     id.Node
	PID      int32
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

// cancelJournal undoes journalBeforeExec, if that was called.
func (c *command) cancelJournal() {
	if c.journal == nil {
		return
	}
	c.dropStart()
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
	if _, resumable := c.conn.(resumableLink); !resumable || r.store == nil || c.relayed || c.locks.ended != nil {
		return
	}
	r.mu.Lock()
	info := commandInfo{From: c.from, PID: pid, Request: *c.req, Identity: identity,
		Migrated: c.committed != nil, Children: c.family.Children, Pipes: c.io.Pipes}
	r.mu.Unlock()
	spec := &info.Request.Spec
	*spec = proc.Spec{Argv: spec.Argv[:1], UID: spec.UID, GID: spec.GID, Place: spec.Place}
	var j *persist.Journal
	description, err := json.Marshal(&info)
	if err == nil {
		j, err = c.io.CreateJournal(description, pidfd, identity.PID == 0)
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

// noteArrival prevents the recovery of a parent and its ancestors until done is called. A crash kills the copy of an
// arriving child, and the parent would take that for the child's exit.
func (r *commandRunner) noteArrival(parent int32) (done func()) {
	var journals []*persist.Journal
	for pid := parent; pid > 1; {
		if c := r.sessions.placed(pid); c != nil {
			journals = append(journals, c.journal)
		}
		own, _ := proc.RelativesOf(pid)
		pid = own.Parent
	}
	add := func(n int) {
		for _, j := range journals {
			j.Update(func(s *persist.State) { s.Arrivals += n })
		}
	}
	add(1)
	return func() { add(-1) }
}

// recoverCommands resumes the commands of the previous rexecd that have a usable journal, and hangs up the others.
// It leaves the commands that are still arriving to migrationHost.Readmit.
func (r *commandRunner) recoverCommands(keep *keeper.Client, arriving func(lifecycle.Token) bool) (err error) {
	if r.store, err = keeper.NewShelf(); err != nil {
		return err
	}
	var commands []*command
	var placed []standin.Survivor
	resumed, misled := map[int32]bool{}, r.procs.ancestorsOfIntermediates()
	lost := false // a command may have started, and is not resumed
	err = keep.EachSet(commandsName, func(set []*os.File) {
		var c *command
		var err error
		if len(set) == 1 {
			err = r.recoverStart(set[0])
		} else {
			c, err = r.load(set, misled)
		}
		if err != nil && !errors.Is(err, errNotStarted) {
			lost = lost || !errors.Is(err, errObstacle)
			r.log.Warn("cannot resume a command of the previous rexecd", "op", "rexec", "err", err)
		}
		if c == nil {
			stdio.CloseAll(set...)
			return
		}
		if commands = append(commands, c); c.journal.State().Exited { // its PID may belong to a newer command
			return
		}
		if resumed[c.p.pid] = true; c.identity.PID != 0 {
			placed = append(placed, standin.Survivor{Place: c.identity, Children: c.family.Children})
		}
	})
	for _, c := range commands {
		r.forgetStart(c.req.Session.Token)
	}
	if lost {
		r.forgetStarts()
	}
	if err = errors.Join(err, keep.PutShelf(commandsName, r.store)); err != nil {
		r.log.Warn("cannot store command journals; commands will not survive a rexecd crash",
			"op", "rexec", "err", err)
	}
	if r.c.Places != nil {
		r.c.Places.Adopt(placed)
		defer r.c.Places.Start() // its reports must find the processes in the table
	}
	r.procs.hangUpInherited(resumed)
	if len(commands) > 0 && r.c.Freezer != nil {
		r.procs.lease.expectRenewal(protocol.GraceTimeout)
	}
	for _, c := range commands {
		if arriving(c.req.Session.Token) {
			r.nodeLink.setPlaceholder(c.p.pid, c.p.alive())
			r.procs.attach(c.p)
			continue
		}
		c.restoreProcess()
		r.tasks.Go(c.serveRecovered)
	}
	return nil
}

// load restores a command from its stored files, unless its PID is in misled. serveRecovered must follow.
func (r *commandRunner) load(set []*os.File, misled map[int32]bool) (_ *command, err error) {
	j, description, err := persist.Open(set)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			j.Close()
		}
	}()
	var info commandInfo
	state := j.State()
	err = json.Unmarshal(description, &info)
	if state.Handover.Committed { // the process may still be parked
		_ = newProcess(info.PID, j.Files()[persist.Pidfd]).send(unix.SIGKILL, 0)
	}
	starting := info.Identity.PID != 0 && !info.Migrated && state.Sent == 0
	if starting && newProcess(info.PID, j.Files()[persist.Pidfd]).alive() && !r.c.Places.Started(info.PID) {
		return nil, errNotStarted
	}
	switch {
	case err != nil:
		return nil, err
	case state.Obstacle() != "":
		return nil, fmt.Errorf("%w: %s", errObstacle, state.Obstacle())
	case misled[info.PID]:
		return nil, errors.New("the surrogate of one of its descendants is lost")
	}
	info.Request.Session = state.Session
	c := r.newCommand(info.From, &info.Request)
	c.restore(j, &info, &state)
	if err = c.io.Recover(j); err == nil {
		err = j.Store(r.store)
	}
	if err == nil {
		if f := r.admit(c); f != nil {
			err = f
		}
	}
	if err != nil {
		c.io.Close()
		return nil, err
	}
	r.sessions.restore(c, resume.Recover(j, state.Received, state.Sent))
	return c, nil
}

// restore sets the fields of a new command from its journal.
func (c *command) restore(j *persist.Journal, info *commandInfo, state *persist.State) {
	c.journal, c.identity, c.family.Children, c.io.Pipes = j, info.Identity, info.Children, info.Pipes
	if info.Migrated {
		c.committed = make(chan bool, 1)
		c.io.ExpectReturnedInput()
	}
	c.p = newProcess(info.PID, j.Files()[persist.Pidfd])
	c.p.guest, c.p.group, c.p.session = c.from != 0, c.identity.Group, sessionDigest(state.Session.Token)
	c.canKeepLink.Store(state.CanKeepLink)
	c.attempts.Store(uint32(state.Attempt))
	c.exitSent.Store(state.ExitSent)
	c.stops.Store(uint32(state.Job.LastStop))
	c.running.Store(!state.Job.Stopped)
	c.lastContinue.Store(uint32(state.Job.LastContinue))
	c.background = state.Job.Background
	if h := state.Handover; h.Committed {
		c.migrating.Store(true)
		c.migrated.Store(c.newHandover(h.Node, h.Token, j.Files()[persist.UnreadInput]))
	}
}

// restoreProcess adds the process to the table, and makes up for the events that the previous rexecd did not report.
func (c *command) restoreProcess() {
	switch state := c.journal.State(); {
	case state.Exited:
		c.p.used = state.Used
		c.p.post(state.Status)
		return
	case c.io.Control == nil && c.p.alive():
		c.recheck = time.After(protocol.GraceTimeout) // queued reports come first
	}
	if c.identity.PID != 0 {
		c.runner.nodeLink.setPlaced(c.p.pid, true)
	}
	c.runner.procs.attach(c.p)
}

// recoverStop reports a stop or continuation whose report the previous rexecd took. It returns whether the process is
// stopped; was is what the caller knows.
func (c *command) recoverStop(was bool) bool {
	stopped := protocol.IsStopped(c.p.pid)
	if stopped && !was {
		c.reportStop(byte(unix.SIGSTOP), byte(c.lastContinue.Load()))
	} else if !stopped && was {
		c.reportContinue()
	}
	return stopped
}

// serveRecovered serves a command of the previous rexecd until it ends.
func (c *command) serveRecovered() {
	defer c.runner.dismiss(c)
	defer c.runner.sessions.unbind(c)
	if c.identity.PID != 0 && c.committed == nil && c.journal.State().Sent == 0 {
		c.write(protocol.Frame(protocol.KindPlaced))
	}
	if c.journal.State().Migrating && c.migrated.Load() == nil {
		c.announceMu.Lock()
		c.others.Go(func() { // the write may block
			defer c.announceMu.Unlock()
			c.announceAbort()
		})
	}
	c.serve()
}
