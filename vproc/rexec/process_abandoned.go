package rexec

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"strings"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// sessionDigest identifies a session in the records, which all users can read.
func sessionDigest(token [protocol.TokenSize]byte) string {
	return fmt.Sprintf("%x", sha256.Sum256(token[:]))
}

// recordsDir is the name of processTable.records in the run directory.
const recordsDir = "rexec"

// The record of a command is its sessionDigest. The records of other processes start with one of these.
const (
	intermediateRecord = "intermediate-" // followed by the sessionDigest of intermediate.command, if any
	orphanRecord       = "orphan-"       // followed by the sessionDigest, if any; see adoptedTable.adopt
)

// recordOrphan makes the next rexecd keep a process that has lost its home node.
func (pt *processTable) recordOrphan(p *process, session string) {
	_ = sys.Control(p.pidfd, func(fd int) error { // without a record, it is not hung up either
		return pt.records.Put(p.pid, fd, orphanRecord+session)
	})
}

// recorded returns the processes whose records start with a prefix. The rest of each record is its session.
func (pt *processTable) recorded(prefix string) (found []*process) {
	_ = pt.records.Each(func(pid int32, pidfd *os.File, record string) { // hangUpInherited logs the error
		session, ok := strings.CutPrefix(record, prefix)
		if !ok {
			_ = pidfd.Close()
			return
		}
		p := newProcess(pid, pidfd)
		p.session, found = session, append(found, p)
	})
	return found
}

// restoreOrphan adds a result of recorded(orphanRecord) to the table.
func (pt *processTable) restoreOrphan(p *process) {
	own, _ := proc.RelativesOf(p.pid)
	p.group, pt.inherited[p.session] = own.Group, p.pid
	pt.add(p)
}

// hangUpInherited hangs up the previous rexecd's commands that were not resumed. Their records stay for endAbandoned.
func (pt *processTable) hangUpInherited(resumed map[int32]bool) {
	err := pt.records.Each(func(pid int32, pidfd *os.File, digest string) {
		if resumed[pid] {
			_ = pidfd.Close()
			return
		}
		pt.log.Info("hanging up a command left by the previous rexecd", "op", "rexec", "pid", pid)
		pt.hangups.add(newProcess(pid, pidfd))
		pt.inherited[digest] = pid
	})
	if err != nil {
		pt.log.Error("cannot list the commands left by the previous rexecd", "op", "rexec", "err", err)
	}
}

// endAbandoned ends the process of a session that can no longer be resumed, and reports whether it has exited. Only
// then may the caller learn that the command is lost, because a supervisor would start a second copy.
func (pt *processTable) endAbandoned(token [protocol.TokenSize]byte) bool {
	digest := sessionDigest(token)
	pid := pt.inherited[digest]
	pt.mu.Lock()
	for p := range pt.running.All() {
		if p.session == digest {
			pid = p.pid
		}
	}
	pt.mu.Unlock()
	if pid == 0 {
		return true
	}
	pidfd, recorded := pt.records.Open(pid)
	if pidfd == nil {
		return true
	}
	defer func() { _ = pidfd.Close() }()
	exits := func() bool {
		ctx, cancel := context.WithTimeout(pt.ctx, hangupTime)
		defer cancel()
		return poll.WaitExit(pid, ctx.Done())
	}
	if strings.TrimPrefix(recorded, orphanRecord) != digest || exits() { // it may be handling SIGHUP
		return true
	}
	newProcess(pid, pidfd).kill()
	return exits()
}
