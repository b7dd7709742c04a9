package rexec

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"

	"ssi/internal/proc"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// sessionDigest identifies a session in the records, which all users can read.
func sessionDigest(token [protocol.TokenSize]byte) string {
	return fmt.Sprintf("%x", sha256.Sum256(token[:]))
}

// ancestorsOfIntermediates returns the ancestors of the previous rexecd's intermediate surrogates. They would mistake
// the end of a surrogate for that of its process.
func (pt *processTable) ancestorsOfIntermediates() map[int32]bool {
	ancestors := map[int32]bool{}
	_ = pt.records.Each(func(pid int32, pidfd *os.File, digest string) { // hangUpInherited logs the error
		if _ = pidfd.Close(); digest != "" {
			return
		}
		for r, ok := proc.RelativesOf(pid); ok && !ancestors[r.Parent]; r, ok = proc.RelativesOf(r.Parent) {
			ancestors[r.Parent] = true
		}
	})
	return ancestors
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
	if recorded != digest || exits() { // it may be handling SIGHUP
		return true
	}
	newProcess(pid, pidfd).kill()
	return exits()
}
