package migrate

import (
	"cmp"
	"encoding/binary"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/resume"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/postcopy"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/standin"
	"ssi/vproc/steer"
)

// target is the state of one process that migrates to this node. Unless this is its home, it then runs as a remote
// command.
type target struct {
	*steer.Arrival
	engine         *Engine
	cmd            Incoming
	pid            int32
	atHome         bool // this node is the process's home
	query          CommitQuery
	stream         protocol.TimeoutConn
	listening      sync.WaitGroup
	group          *targetGroup   // nil for a single process
	predecessors   []*target      // the earlier members of group
	finished       chan struct{}  // closed when the process runs or never will
	ready          atomic.Bool    // frameReady was sent
	groupCommitted atomic.Bool    // a member of group has been committed
	pull           *postcopy.Pull // nil without post-copy

	request protocol.Request
	lacks   []uint32       // see Lacks
	record  *keeper.Record // nil if the process cannot survive a crash yet
	stored  storedMigration
	kept    []int // the descriptors of record; see storedTarget
}

// Package image looks for these interfaces at run time.
var (
	_ image.Puller = (*target)(nil)
	_ image.Member = (*target)(nil)
)

// serveTarget serves a BulkMigration stream, and then the migrated process.
func (eng *Engine) serveTarget(from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var header streamHeader
	var req *protocol.Request
	_ = conn.SetReadDeadline(time.Now().Add(postcopy.Patience + protocol.IdleTimeout)) // see awaitPull
	err := binary.Read(conn, binary.BigEndian, &header)
	if err == nil {
		req, _, err = protocol.ReadOpening(protocol.TimeoutConn{Conn: conn})
	}
	if err != nil || req == nil || req.Spec.Place.PID == 0 {
		protocol.Refuse(conn, protocol.Failf(errno.Invalid, eng.c.Node, "%w", cmp.Or(err, resume.ErrFrame)))
		return
	}
	t := &target{Arrival: eng.steering.Arrive(req.Spec.UID), engine: eng, pid: req.Spec.Place.PID,
		atHome: header.Home == eng.c.Node,
		stream: protocol.TimeoutConn{Conn: conn}, query: CommitQuery{from, req.Session, from != header.Home}}
	t.query.Session.Inode, req.Exact = header.Inode, header.Exact
	t.request = *req
	eng.awaitPending(t.pid)
	done := eng.addPending(t.pid, func() {
		if t.ready.Load() { // during pre-copy the answer would be that it was aborted
			t.sendQuery()
		}
	})
	defer done()
	restore := t.restoreGuest
	if t.atHome {
		restore = t.restoreHome
	}
	var f *protocol.Failure
	if t.cmd, f = eng.c.Host.Admit(header.Home, req); f != nil {
		protocol.Refuse(conn, f)
	}
	if t.cmd == nil {
		return
	}
	defer t.cmd.Close()
	defer t.listening.Wait()
	in, err := image.ReadHead(t.stream)
	if err == nil {
		t.awaitEarlierGroup(in.Process.Set)
		leave := t.join(in.Process.Set)
		err = restore(in)
		leave()
	}
	if err != nil {
		t.cmd.Discard()
		t.End(false)
		t.record.Drop()
		done()
		kind := errno.Other
		if errors.Is(err, standin.ErrEnded) {
			kind = errno.Stale // the source takes a new snapshot
		}
		protocol.Refuse(conn, protocol.Failf(kind, eng.c.Node, "%w", err))
		return
	}
	done()
	_, _ = t.stream.Write(protocol.Frame(frameRunning))
	t.cmd.Serve(t.listening.Wait)
}

// prepare calls image.Prepare. If files are missing here, it asks the source to serve them and tries again.
func (t *target) prepare(pid int, in *image.Reader) (*image.Restorer, error) {
	if err := t.cmd.ForwardChildSignals(in.Process); err != nil {
		return nil, err
	}
	r, err := image.Prepare(t.engine.ctx, pid, in, t)
	missing, is := errors.AsType[*image.Missing](err)
	if !is {
		return r, err
	}
	// the next operation reports any error
	_, _ = t.stream.Write(protocol.Frame(frameMissingFiles, wire.Append(nil, missing.Inodes)...))
	if in, err = image.ReadHead(t.stream); err != nil {
		return nil, missing
	}
	return image.Prepare(t.engine.ctx, pid, in, t)
}

// Lacks implements image.Move.
func (t *target) Lacks(inodes []uint32) error {
	t.lacks = inodes
	_, err := t.stream.Write(protocol.Frame(frameNeedInodes, wire.Append(nil, inodes)...))
	return err
}

// listen reads the frames that follow frameReady.
func (t *target) listen() {
	in, runs := protocol.FrameReader{R: t.stream}, false
	for {
		k, data, err := in.Next()
		switch {
		case err != nil:
			if runs && t.query.Guest { // the requester may next ask the home node where the process is
				poll.Until(t.engine.ctx, protocol.GraceTimeout, t.cmd.CallerConnected)
			}
			_ = t.stream.Close()
			return
		case k == frameAbort:
			t.cmd.Decide(false)
			return
		case k == frameCommit && !t.atHome: // at home, the surrogate signals the commit
			runs = true
			t.cmd.Decide(true)
		case k == protocol.KindInfo:
			t.cmd.Signal(data)
		}
	}
}
