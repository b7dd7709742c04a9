package rexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/protocol"
)

// A parent takes the death of an intermediate surrogate for that of its child, so SIGKILL must reach the child even if
// no rexecd sees it. Each surrogate has a note with its user until rexecd ends it on purpose.

func (it *intermediateTable) killable() proc.Notes {
	return proc.Notes{Dir: filepath.Join(it.c.RunDir, "killable")}
}

// noteKillable makes the next rexecd kill the process if its surrogate has died.
func (it *intermediateTable) noteKillable(s *signalForwarder, pidfd int) {
	notes := it.killable()
	if err := cmp.Or(os.MkdirAll(notes.Dir, 0o700), notes.Put(s.pid, pidfd, fmt.Sprint(s.user.UID))); err != nil {
		it.log.Warn("cannot record a surrogate; SIGKILL through its pidfd is lost if rexecd crashes",
			"op", "migrate", "pid", s.pid, "err", err)
	}
}

// recoverKills kills the processes whose surrogates died without a tracer. It must precede any listing of
// processTable.records, which drops those of dead processes.
func (it *intermediateTable) recoverKills() {
	notes, killed := it.killable(), proc.Notes{Dir: filepath.Join(it.c.RunDir, "killed")}
	pids, _ := proc.Numbers(notes.Dir) // the directory exists only after the first record
	for _, pid := range pids {
		pidfd, _ := notes.Open(int32(pid))
		_ = pidfd.Close() // if there is one
		if !strings.HasPrefix(it.procs.records.Text(int32(pid)), intermediateRecord) {
			notes.Drop(int32(pid)) // the process has returned, or an older rexecd has ended the surrogate
		} else if _, zombie := proc.Zombie(int32(pid)); pidfd == nil || zombie {
			if err := notes.Move(int32(pid), killed); err != nil {
				it.log.Error("cannot record that a process must be killed", "op", "rexec", "pid", pid, "err", err)
			}
		}
	}
	pids, _ = proc.Numbers(killed.Dir)
	for _, pid := range pids {
		uid, err := strconv.ParseUint(killed.Text(int32(pid)), 10, 32)
		s := &signalForwarder{env: it.daemonEnv, pid: int32(pid),
			user: sys.Credentials{UID: uint32(uid), GID: overflowID}}
		it.tasks.Go(func() {
			if err != nil || s.kill() {
				killed.Drop(s.pid)
			}
		})
	}
}

// kill kills the process and waits until it has ended, unless this node is killing its guests. It returns false if
// rexecd stops first.
func (s *signalForwarder) kill() bool {
	home, began := id.PID(s.pid).Home(), time.Now()
	for range retry.Until(s.env.ctx, time.Millisecond, killPoll) {
		if s.env.killingGuests() {
			return !s.env.closing()
		}
		ctx, cancel := context.WithTimeout(s.env.ctx, controlTimeout)
		node, _, err := s.send(ctx, unix.SIGKILL, false)
		if time.Since(began) > protocol.GraceTimeout {
			// It may have exited, while its surrogate waits for a reader of its output.
			_, _, _ = s.send(ctx, unix.SIGKILL, true) // the next round shows the result
		}
		if cancel(); errors.Is(err, unix.EPERM) {
			s.env.log.Warn("a parent may not kill its child, but sees it as killed", "op", "rexec", "pid", s.pid)
			return true
		}
		// A migration can hide the process, so its home node has the last word.
		if node != 0 && s.env.askNode(node, func() lifecycle.Answer {
			return s.env.killAnswer(node, id.PID(s.pid), err)
		}) == lifecycle.Gone && s.env.revokeProcess(home, protocol.Session{Caller: s.pid}) == lifecycle.Gone {
			return true
		}
	}
	return false
}
