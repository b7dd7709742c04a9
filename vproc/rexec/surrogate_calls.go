package rexec

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/internal/wire"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// surrogateCalls makes system calls in surrogates of either kind, for iod and for package standin.
type surrogateCalls struct {
	*daemonEnv
	callers       *callerHost
	intermediates *intermediateTable
	programs      *programStore
}

// lookup returns the surrogate or intermediate surrogate with this PID, or nil.
func (sc *surrogateCalls) lookup(pid int32) (p *surrogate.Process) {
	if h := sc.callers.lookup(pid); h != nil {
		return h.surrogate()
	}
	if r := sc.intermediates.lookup(pid); r != nil {
		return r.p.Load()
	}
	return nil
}

// serveSocketCall makes a surrogate call listen(2) or connect(2) for iod; see usock.Errand.
func (sc *surrogateCalls) serveSocketCall(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(protocol.OpenTimeout))
	var e usock.Errand
	text, oob := make([]byte, binary.Size(e)), make([]byte, unix.CmsgSpace(2*4))
	n, oobn, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(text, oob)
	fds, _ := sys.Rights(oob[:max(oobn, 0)])
	defer usock.CloseAll(fds)
	if err != nil || !wire.Decode(text[:n], &e) || len(fds) == 0 || int(e.Size) > len(e.Address) {
		return
	}
	done := func() { _, _ = conn.Write([]byte{0}) } // without this answer, iod makes the call itself
	switch p := sc.lookup(e.PID); {
	case p == nil:
	case e.Backlog != 0:
		_ = p.Listen(fds[0], int(e.Backlog), done)
	default:
		_ = p.Connect(fds, e.Address[:e.Size], done)
	}
}

// inSession returns the PID of a surrogate in the session, or 0.
func (sc *surrogateCalls) inSession(session int32) int32 {
	sc.mu.Lock()
	all := slices.AppendSeq(slices.Collect(maps.Keys(sc.callers.byPID)), maps.Keys(sc.intermediates.byPID))
	sc.mu.Unlock()
	for _, pid := range all {
		if own, _ := proc.RelativesOf(pid); own.Session == session {
			return pid
		}
	}
	return 0
}

// fork makes a surrogate fork a process with the given PID; see standin.Surrogates.
func (sc *surrogateCalls) fork(parent, pid int32, orphan bool) error {
	p := sc.lookup(parent)
	if p == nil {
		return fmt.Errorf("process %d: %w", parent, unix.EEXIST)
	}
	idle, remove, err := sc.programs.installIdle(p.PID)
	if err != nil {
		return err
	}
	defer remove()
	program, err := sc.programs.installSurrogate(p.PID)
	if err != nil {
		return err
	}
	return sc.intermediates.whileBorrowed(parent, func() error { return p.Fork(int(pid), orphan, idle, program) })
}
