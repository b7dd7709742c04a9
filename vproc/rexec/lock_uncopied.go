package rexec

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// An inherited lock without a reservation ends with the caller's node, so its command must too. The node daemon kills
// it during the cleanup that precedes that node's return, even if rexecd is down.

// uncopiedNotes lists the commands that depend on a lock of the given node.
func uncopiedNotes(runDir string, holder id.Node) proc.Notes {
	return proc.Notes{Dir: filepath.Join(runDir, "uncopied-locks", holder.String())}
}

// noteUncopied records whether any of the command's locks lacks a reservation.
func (c *command) noteUncopied(locks []callerLock) {
	notes := uncopiedNotes(c.runner.c.RunDir, c.from)
	if c.from == 0 || !slices.ContainsFunc(locks, func(l callerLock) bool { return c.locks.held[l] == nil }) {
		notes.Drop(c.p.pid)
		return
	}
	err := errors.Join(os.MkdirAll(notes.Dir, 0o700),
		sys.Control(c.p.pidfd, func(fd int) error { return notes.Put(c.p.pid, fd, "") }))
	if err != nil && c.p.running() {
		c.runner.log.Error("cannot record an inherited lock; the command may outlast it if the caller's node fails",
			"op", "rexec", "pid", c.p.pid, "err", err)
	}
}

// killUncopied kills the commands whose locks have ended with a node. It waits only briefly for their last system
// calls, which may need the rest of the cleanup.
func (s *Server) killUncopied(holder id.Node) {
	var killed []int32
	err := uncopiedNotes(s.c.RunDir, holder).Each(func(pid int32, pidfd *os.File, _ string) {
		s.log.Warn("killing a command whose inherited lock is lost", "op", "rexec", "pid", pid, "peer", holder)
		newProcess(pid, pidfd).kill()
		killed, _ = append(killed, pid), pidfd.Close()
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Error("cannot list the commands with inherited locks", "op", "rexec", "peer", holder, "err", err)
	}
	ctx, cancel := context.WithTimeout(s.ctx, protocol.GraceTimeout)
	defer cancel()
	for _, pid := range killed {
		poll.WaitExit(pid, ctx.Done())
	}
}
