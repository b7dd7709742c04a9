package rexec

import (
	"encoding/json"
	"errors"
	"os"

	"ssi/internal/keeper"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

// locksName is the name under which PID 1 keeps each storedLocks.
const locksName = "reserved-locks"

// storedLocks keeps a command's reservations while rexecd restarts. It is JSON, with a file for each of Held.
type storedLocks struct {
	Token         lifecycle.Token
	Initial, Held []callerLock
}

// storeLocks updates the stored reservations. If that fails, the next rexecd hangs up the command.
func (c *command) storeLocks() {
	r := &c.locks
	stored, fds := storedLocks{Token: r.token, Initial: r.initial}, []int(nil)
	for l, f := range r.held {
		stored.Held, fds = append(stored.Held, l), append(fds, int(f.Fd()))
	}
	data, _ := json.Marshal(stored) // it has only numbers and strings
	if err := r.record.Store(data, fds...); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		c.warnNoJournal(err)
	}
}

// recoverLocks returns the reservations of the previous rexecd, by session token.
func (r *commandRunner) recoverLocks(keep *keeper.Client) map[lifecycle.Token]reservations {
	found := map[lifecycle.Token]reservations{}
	var err error
	r.lockStore, err = keep.Records(locksName, func(record *keeper.Record, data []byte, files []*os.File) {
		var stored storedLocks
		if json.Unmarshal(data, &stored) != nil || len(stored.Held) != len(files) {
			record.Drop()
			stdio.CloseAll(files...)
			return
		}
		held := map[callerLock]*os.File{}
		for i, l := range stored.Held {
			held[l] = files[i]
		}
		found[stored.Token] = reservations{token: stored.Token, initial: stored.Initial, held: held, record: record,
			recovered: true}
	})
	if err != nil {
		r.log.Warn("cannot store inherited locks; their commands will not survive a rexecd crash",
			"op", "rexec", "err", err)
	}
	return found
}

// releaseAfterHangup keeps the reservations of a command that was not resumed until its process has exited.
func (r *commandRunner) releaseAfterHangup(locks reservations) {
	c := r.newCommand(0, &protocol.Request{})
	c.registerLocks(locks)
	pid := r.procs.inherited[sessionDigest(locks.token)]
	pidfd, _ := r.procs.records.Open(pid)
	if pidfd == nil {
		r.tasks.Go(c.locks.abandon) // it may wait for the file server
		return
	}
	c.p = newProcess(pid, pidfd)
	c.keepLocks()
	r.tasks.Go(func() { <-c.locks.ended; _ = pidfd.Close() })
}
