package rexec

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/surrogate"
)

// More kinds of bulk streams.
const (
	// Moves is that of streams that each carry a process: a journey, a request, the head of its image, [moveLacks],
	// the rest of its image, [moveReady], moveGo or moveBack, [moveRuns], kindInfo for each signal that came
	// meanwhile. What is in brackets the target answers, or kindError. With pre-copy a provisional image comes before
	// that, with its [moveLacks], and [moveStaged].
	BulkMigration = "rexec.moves"
	// Doubts is that of questions whether a process has left, when its stream has ended after moveReady.
	BulkCommitQuery = "rexec.doubts"
)

// The frames of Moves.
const (
	frameNeedInodes   = KindCredit // the numbers of inodes, 4 bytes each
	frameMissingFiles = KindWanted // instead of moveLacks, and as that: the head is to come again, with these served
	frameStaged       = KindAwake
	frameReady        = KindPlaced
	frameCommit       = KindContinue
	frameAbort        = KindKilled
	frameRunning      = KindContinued
)

// maxMoves is the maximum number of concurrent migrations from a node. A group counts as one.
const maxMigrations = 16

// silentTime is how long either side of a migration waits for more data.
const IdleTimeout = 15 * time.Second

// journey is what the target must know of a move beside the command that the process is going to be.
type streamHeader struct {
	Home  id.Node // that has its surrogate
	Inode uint64  // of its pidfd on the node that it leaves
	Exact bool    // see request.exact
}

// doubt is the question of a target whether the process has stayed at the node that it was to leave.
type CommitQuery struct {
	Node    id.Node
	Session Session // with the Inode of the journey
	Guest   bool    // that node is not its home
}

// lively is a connection on which nothing waits for longer than silentTime.
type TimeoutConn struct{ net.Conn }

func (c TimeoutConn) Read(b []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(IdleTimeout))
	return c.Conn.Read(b)
}

func (c TimeoutConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(IdleTimeout))
	return c.Conn.Write(b)
}

// HandleMoves serves a stream of kind Moves: it belongs to the role rexecd.
func (s *Server) HandleMoves(ctx context.Context, from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	f := &forward{conn}
	if failure := s.enter(ctx, f, from, &s.streams); failure != nil {
		Refuse(conn, failure)
		return
	}
	defer s.leave(f, &s.streams)
	if err := keeper.CheckDeviceNumbers(); err != nil {
		Refuse(conn, Failf(errno.Unavailable, s.c.Node, "%w; see `ssi status`", err))
		return
	}
	if s.c.Drained != nil && s.c.Drained() != "" {
		Refuse(conn, Failf(errno.Unavailable, s.c.Node, "%s", s.c.Drained()))
		return
	}
	daemon, err := s.daemon.dial(ConnMigration, from)
	if err != nil {
		Refuse(conn, Failf(errno.Unavailable, s.c.Node, "the role rexecd does not answer: %w", err))
		return
	}
	defer func() { _ = daemon.Close() }()
	Splice(daemon, conn)
}

// splice connects the role rexecd with another node until both have closed; the latter has failTime for that.
func Splice(daemon, far net.Conn) {
	var g sync.WaitGroup
	defer g.Wait()
	GrowSendBuffer(daemon)
	g.Go(func() {
		pump(daemon, far)
		CloseWrite(daemon)
	})
	pump(far, daemon)
	CloseWrite(far)
	_ = far.SetReadDeadline(time.Now().Add(GraceTimeout))
}

// pump is io.Copy with room that grows when it is used. What costs most is to wake the processes on both sides.
func pump(to, from net.Conn) {
	const least, most = 32 << 10, 512 << 10
	for room := make([]byte, least); ; {
		n, err := from.Read(room)
		if n > 0 {
			_, failed := to.Write(room[:n])
			err = cmp.Or(err, failed)
		}
		if err != nil {
			return
		}
		if n == len(room) && n < most {
			room = make([]byte, 4*n)
		}
	}
}

// widen lets a connection between the two roles hold so much that who writes seldom waits.
func GrowSendBuffer(conn net.Conn) {
	const room = 1 << 20
	if c, is := conn.(*net.UnixConn); is {
		_ = sys.Control(c, func(fd int) error { // else it is slower
			return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room)
		})
	}
}

func CloseWrite(conn net.Conn) {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite() // else the other side sees the end of all
	}
}

// HandleDoubts serves a stream of kind Doubts. The answer is callerGone if no surrogate is ever going to come.
func (co *Coordinator) HandleDoubts(header []byte, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var d CommitQuery
	if !wire.Decode(header, &d) {
		return
	}
	answer, gone := byte(CallerAlive), CallerState(d.Session) == CallerGone
	if gone && !d.Guest || isDetached(d.Session) && NotSurrogate(d.Session) || !d.Guest && isOtherSurrogate(d.Session) {
		answer = CallerGone
	}
	_, _ = TimeoutConn{conn}.Write([]byte{answer})
}

// stayed reports whether a process that nobody moves is certainly no surrogate. A daemon
// that was killed may have left it on its way to that, with all signals blocked: see package inject.
func NotSurrogate(b Session) bool {
	const allBlocked = "fffffffffffbfeff"
	status, err := proc.File(int(b.Caller), "status")
	return err == nil && string(proc.Field(status, "SigBlk")) != allBlocked && !surrogate.Is(int(b.Caller))
}

// leftLater reports whether a process is the surrogate of another move than that of a bond.
func isOtherSurrogate(b Session) bool {
	if !surrogate.Is(int(b.Caller)) {
		return false
	}
	env, err := proc.File(int(b.Caller), "environ")
	return err == nil && len(env) > 0 && !bytes.HasPrefix(env, []byte(TokenVariable(b.Token)))
}

// released reports whether the role rexecd has let a process go that it was to move. One that has moved it ends first.
func isDetached(b Session) bool {
	status, err := proc.File(int(b.Caller), "status")
	return err == nil && string(proc.Field(status, "TracerPid")) == "0" && CallerState(b) != CallerGone
}

// wasAborted asks the source of a migration whether it was aborted. It returns false if there is no answer.
func WasAborted(ctx context.Context, peers Opener, a CommitQuery) bool {
	ctx, cancel := context.WithTimeout(ctx, OpenTimeout)
	defer cancel()
	conn, err := peers.OpenBulk(ctx, a.Node, BulkCommitQuery, wire.Append(nil, a))
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	var answer [1]byte
	_, err = io.ReadFull(TimeoutConn{conn}, answer[:])
	return err == nil && answer[0] == CallerGone
}
