package rexec

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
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

// serveSocketCalls makes surrogates call listen(2) or connect(2) for iod; see usock.Errand. busy is called with 1
// before each call, and with -1 after it.
func (sc *surrogateCalls) serveSocketCalls(conn *net.UnixConn, busy func(int32)) {
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(sc.ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })()
	var e usock.Errand
	text, oob := make([]byte, binary.Size(e)), make([]byte, unix.CmsgSpace(2*4))
	for valid := true; valid; {
		n, oobn, _, _, err := conn.ReadMsgUnix(text, oob)
		fds, _ := sys.Rights(oob[:max(oobn, 0)])
		if valid = err == nil && wire.Decode(text[:n], &e) && len(fds) > 0 && int(e.Size) <= len(e.Address); valid {
			busy(1)
			sc.socketCall(conn, &e, fds)
			busy(-1)
		}
		usock.CloseAll(fds)
	}
}

// socketCall answers one errand. After a failure, iod makes the call itself.
func (sc *surrogateCalls) socketCall(conn net.Conn, e *usock.Errand, fds []int) {
	var once sync.Once
	answer := func(text string) {
		once.Do(func() { _, _ = io.WriteString(protocol.TimeoutConn{Conn: conn}, text) }) // the next read fails too
	}
	defer answer(usock.ErrandFailed)
	done := func() { answer(usock.ErrandDone) }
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
