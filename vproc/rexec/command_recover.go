package rexec

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/vproc/image"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/standin"
	"ssi/vproc/trampoline"
)

// commandsName is the name under which PID 1 keeps the journals and each storedStart.
const commandsName = "commands"

// errObstacle describes a command that had long started, but whose state cannot be restored.
var errObstacle = errors.New("its state is incomplete")

// recoverCommands resumes the commands of the previous rexecd that have a usable journal, and hangs up the others.
// It leaves the commands that are still arriving to migrationHost.Readmit.
func (r *commandRunner) recoverCommands(keep *keeper.Client, migrations *migrate.Engine) (err error) {
	if r.store, err = keeper.NewShelf(); err != nil {
		return err
	}
	r.intermediates.recoverKills()
	locks := r.recoverLocks(keep)
	commands := r.loadAll(keep, locks)
	intermediates := r.intermediates.findInherited(commands, migrations.Restoring)
	r.holders.recover(intermediates)
	orphans := r.procs.recorded(orphanRecord)
	var placed []standin.Survivor
	resumed := map[int32]bool{}
	keepPlace := func(pid int32) {
		own, _ := proc.LogicalRelativesOf(pid)
		place := proc.Place{PID: pid, Parent: own.Parent, Group: own.Group, Session: own.Session}
		resumed[pid], placed = true, append(placed, standin.Survivor{Place: place})
	}
	for pid := range intermediates {
		keepPlace(pid)
	}
	for _, p := range orphans {
		keepPlace(p.pid)
	}
	for _, c := range commands {
		if c.journal.State().Exited { // its PID may belong to a newer command
			continue
		}
		if resumed[c.p.pid] = true; c.identity.PID != 0 {
			placed = append(placed, standin.Survivor{Place: c.identity, Children: c.family.Children})
		}
	}
	if r.c.Places != nil {
		r.c.Places.Adopt(placed)
		defer r.c.Places.Start() // its reports must find the processes in the table
	}
	r.procs.hangUpInherited(resumed)
	if len(commands)+len(resumed) > 0 && r.c.Freezer != nil {
		r.procs.lease.expectRenewal(protocol.GraceTimeout)
	}
	for _, p := range orphans {
		r.procs.restoreOrphan(p)
		r.adopted.adopt(p, p.session)
		r.adopted.leaveGuests(p.pid, image.Origin(int(p.pid))) // release e6d5524d does not
		_ = p.pidfd.Close()                                    // as in command.serve
	}
	for _, unclaimed := range locks {
		r.releaseAfterHangup(unclaimed)
	}
	r.resumeAll(commands, intermediates, migrations)
	return nil
}

// resumeAll starts to serve recovered commands and intermediate surrogates.
func (r *commandRunner) resumeAll(commands []*command, intermediates map[int32]*intermediate,
	migrations *migrate.Engine) {
	for _, c := range commands {
		if migrations.Arriving(c.req.Session.Token) {
			delete(intermediates, c.p.pid)
			r.nodeLink.setPlaceholder(c.p.pid, c.p.alive())
			if r.procs.attach(c.p); c.req.Adopted {
				r.adopted.add(c.p, true)
			}
			continue
		}
		if migrations.Leaving(c.p.pid) {
			c.migrating.Store(true)
		}
		c.restoreProcess()
		defer r.tasks.Go(c.serveRecovered) // its frames may be for an intermediate surrogate
	}
	for pid, s := range intermediates {
		r.nodeLink.setPlaceholder(pid, true)
		s.mu.Lock()
		r.tasks.Go(func() { // it blocks while the guests are frozen
			defer s.mu.Unlock()
			r.intermediates.revert(pid)
			r.intermediates.hold(s, r.intermediates.newSignalForwarder(pid))
		})
	}
}

// loadAll returns the commands with usable journals, and removes their reservations from locks.
func (r *commandRunner) loadAll(keep *keeper.Client, locks map[lifecycle.Token]reservations) (commands []*command) {
	lost := false // a command may have started, and is not resumed
	err := keep.EachSet(commandsName, func(set []*os.File) {
		var c *command
		var err error
		if len(set) == 1 {
			err = r.recoverStart(set[0])
		} else {
			c, err = r.load(set, locks)
		}
		if err != nil && !errors.Is(err, errNotStarted) {
			lost = lost || !errors.Is(err, errObstacle)
			r.log.Warn("cannot resume a command of the previous rexecd", "op", "rexec", "err", err)
		}
		if c == nil {
			stdio.CloseAll(set...)
			return
		}
		commands = append(commands, c)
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
	return commands
}

// load restores a command from its stored files. serveRecovered must follow.
func (r *commandRunner) load(set []*os.File, locks map[lifecycle.Token]reservations) (_ *command, err error) {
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
	if err = json.Unmarshal(description, &info); err == nil && info.PID == 0 {
		info.PID, err = r.settleSpawn(j, set)
	}
	p := newProcess(info.PID, j.Files()[persist.Pidfd])
	if err == nil {
		err = r.settleHandover(j, p)
	}
	state := j.State()
	reserved, hasLocks := locks[state.Session.Token]
	starting := info.Identity.PID != 0 && !info.Migrated && state.Sent == 0
	if trampolineOf(j).Canceled() || starting && p.alive() && !r.c.Places.Started(info.PID) {
		return nil, errNotStarted
	}
	switch {
	case err != nil:
		return nil, err
	case state.Obstacle() != "":
		return nil, fmt.Errorf("%w: %s", errObstacle, state.Obstacle())
	case info.Request.Locks != "" && !hasLocks && p.running() && !state.Handover.Committed:
		return nil, errors.New("its inherited locks are lost")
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
	if hasLocks {
		c.registerLocks(reserved)
		delete(locks, reserved.token)
	}
	r.sessions.restore(c, resume.Recover(j, state.Received, state.Sent))
	return c, nil
}

// settleSpawn returns the PID of a command that the previous rexecd has requested from the spawn daemon. It adds the
// pidfd to the journal and to its set of files if they lack it.
func (r *commandRunner) settleSpawn(j *persist.Journal, set []*os.File) (int32, error) {
	if conn := j.Files()[persist.Spawn]; conn != nil {
		pid, pidfd, err := r.c.Spawn.Recover(conn, j.SpawnRequested())
		if err != nil && !trampolineOf(j).Cancel() {
			return 0, err
		}
		if j.EndSpawn(pid, pidfd); pid != 0 {
			set[persist.Pidfd] = pidfd
			p := newProcess(pid, pidfd)
			p.session = sessionDigest(j.State().Session.Token)
			r.procs.record(p) // so that it is hung up if it cannot be resumed
		}
	}
	if j.Files()[persist.Pidfd] == nil {
		return 0, errNotStarted
	}
	return j.State().SpawnedPID, nil
}

func trampolineOf(j *persist.Journal) trampoline.Trampoline {
	return trampoline.Trampoline{File: j.Files()[persist.Trampoline]}
}

// restore sets the fields of a new command from its journal.
func (c *command) restore(j *persist.Journal, info *commandInfo, state *persist.State) {
	c.journal, c.identity, c.family.Children, c.io.Pipes = j, info.Identity, info.Children, info.Pipes
	c.trampoline = trampolineOf(j)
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
	c.background, c.signals.list = state.Job.Background, j.HeldSignals()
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
	if c.req.Adopted { // the previous rexecd has resumed it
		c.publishMember()
		c.finishMember()
		c.journal.Close()
		return
	}
	if c.identity.PID != 0 && c.committed == nil && c.journal.State().Sent == 0 {
		c.write(protocol.Frame(protocol.KindPlaced))
	}
	if c.journal.State().Migrating && !c.migrating.Load() {
		c.announceMu.Lock()
		c.others.Go(func() { // the write may block
			defer c.announceMu.Unlock()
			c.announceAbort()
		})
	}
	c.serve()
}
