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
	decided        chan struct{}  // on the home node, closed when the caller has connected
	cutOff         chan struct{}  // for a member of a job, closed when the stream is lost
	ready          atomic.Bool    // frameReady was sent
	groupCommitted atomic.Bool    // a member of group has been committed
	pull           *postcopy.Pull // nil without post-copy
	claims         *fifoClaims    // nil if the process has no FIFO

	postcopyLikely bool        // see flagPostcopy
	releaseKit     func()      // see postcopy.Service.PreparePull; may be nil
	created        bool        // frameCreated has reported an early task
	mounts         *mounts     // see openMounts
	guarded        func() bool // postcopy.Guarded for the task, once

	request protocol.Request
	dump    *image.Process // only for a member of a job
	lacks   []uint32       // see Lacks
	record  *keeper.Record // nil if the process cannot survive a crash yet
	stored  storedMigration
	kept    []int // the descriptors of record; see storedTarget
}

// Package image looks for these interfaces at run time.
var (
	_ image.Puller   = (*target)(nil)
	_ image.Member   = (*target)(nil)
	_ image.Returner = (*target)(nil)
)

// serveTarget serves a BulkMigration stream, and then the migrated process.
func (eng *Engine) serveTarget(from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	for again, first := true, true; again; first = false {
		header, req, outline, err := readOpening(conn)
		if err != nil || outline != nil && (!first || header.Home == eng.c.Node) {
			protocol.Refuse(conn, protocol.Failf(errno.Invalid, eng.c.Node, "%w", cmp.Or(err, resume.ErrFrame)))
			return
		}
		t := &target{Arrival: eng.steering.Arrive(req.Spec.UID), engine: eng, pid: req.Spec.Place.PID,
			atHome: header.Home == eng.c.Node, request: *req, decided: make(chan struct{}),
			stream: protocol.TimeoutConn{Conn: conn}, query: CommitQuery{from, req.Session, from != header.Home}}
		t.query.Session.Inode, t.postcopyLikely = header.Inode, header.Flags&flagPostcopy != 0
		t.guarded = sync.OnceValue(func() bool { return postcopy.Guarded(int(t.pid)) })
		if again = t.serve(header.Home, req, outline); again && !t.created {
			_, _ = t.stream.Write(protocol.Frame(frameCreated, 0)) // the next read reports any error
		}
	}
}

// readOpening reads the start of a stream. outline is nil unless that is early.
func readOpening(conn net.Conn) (header streamHeader, req *protocol.Request, outline *image.Process, err error) {
	_ = conn.SetReadDeadline(time.Now().Add(dumpTimeout))
	if err = binary.Read(conn, binary.BigEndian, &header); err == nil {
		req, _, err = protocol.ReadOpening(protocol.TimeoutConn{Conn: conn})
	}
	if err != nil || req == nil || req.Spec.Place.PID == 0 {
		return header, nil, nil, cmp.Or(err, resume.ErrFrame)
	}
	req.Adopted, req.Recalled = header.Flags&flagAdopted != 0, header.Flags&flagRecalled != 0
	if req.Exact = header.Flags&flagExact != 0; header.Flags&flagEarly != 0 {
		outline, err = image.ReadOutline(protocol.TimeoutConn{Conn: conn})
	}
	return header, req, outline, err
}

// serve restores and serves the process. It reports whether an early attempt has ended, and the stream starts over.
func (t *target) serve(home id.Node, req *protocol.Request, outline *image.Process) (again bool) {
	eng := t.engine
	eng.awaitPending(t.pid)
	// Local relatives may signal a task that already has the PID, so it is borrowed only for a frozen process.
	// After a wrong guess, the task may remain as an intermediate surrogate, which the process must then replace.
	if outline != nil && (eng.c.Host.IsIntermediate(t.pid) || eng.c.Host.IsPlaceholder(t.pid) ||
		outline.FitsOldTask() != nil) {
		return true
	}
	done := eng.addPending(t.pid, func() {
		if t.ready.Load() { // during pre-copy the answer would be that it was aborted
			t.sendQuery()
		}
	})
	defer done()
	var f *protocol.Failure
	if t.cmd, f = eng.c.Host.Admit(home, req); f != nil && outline == nil {
		protocol.Refuse(t.stream.Conn, f)
	}
	if t.cmd == nil {
		return outline != nil
	}
	defer t.cmd.Close()
	defer t.listening.Wait()
	if err := t.restore(outline); err != nil {
		t.cmd.Discard()
		t.End(false)
		t.record.Drop()
		t.claims.drop()
		if done(); outline != nil && (!t.created || errors.Is(err, errRestart)) {
			return true
		}
		kind := errno.Other
		if errors.Is(err, standin.ErrEnded) {
			kind = errno.Stale // the source takes a new snapshot
		}
		protocol.Refuse(t.stream.Conn, protocol.Failf(kind, eng.c.Node, "%w", err))
		return false
	}
	done()
	_, _ = t.stream.Write(protocol.Frame(frameRunning))
	eng.claim(t.claims)
	t.cmd.Serve(t.listening.Wait)
	return false
}

// restore returns when the process runs, or never will.
func (t *target) restore(outline *image.Process) error {
	if outline != nil {
		defer t.endEarly()
		t.awaitEarlierGroup(nil)
		return t.restoreGuest(outline, nil)
	}
	in, err := image.ReadHead(t.stream)
	if err != nil {
		return err
	}
	t.awaitEarlierGroup(in.Process.Set)
	defer t.join(in.Process.Set)()
	release, err := t.receiveTemplate(in.Process)
	if err != nil {
		return err
	}
	defer release()
	switch {
	case in.Process.InJob() != t.request.Adopted && !t.atHome, t.request.Adopted && (t.group == nil || t.atHome),
		t.request.Recalled && !t.request.Adopted:
		return resume.ErrFrame
	case t.request.Recalled:
		return t.restoreRecalled(in)
	case t.request.Adopted:
		return t.restoreMember(in)
	case t.atHome:
		return t.restoreHome(in)
	}
	return t.restoreGuest(in.Process, in)
}

// prepare calls image.Host.Prepare.
func (eng *Engine) prepare(pid int, in *image.Reader, move image.Move) (*image.Restorer, error) {
	host, err := eng.host()
	if err != nil {
		return nil, err
	}
	return host.Prepare(eng.ctx, pid, in, move)
}

// prepare calls Engine.prepare. If files are missing here, it asks the source to serve them and tries again.
func (t *target) prepare(pid int, in *image.Reader) (*image.Restorer, error) {
	if err := t.cmd.ForwardChildSignals(in.Process); err != nil {
		return nil, err
	}
	r, err := t.engine.prepare(pid, in, t)
	missing, is := errors.AsType[*image.Missing](err)
	if !is {
		return r, err
	}
	// the next operation reports any error
	_, _ = t.stream.Write(protocol.Frame(frameMissingFiles, wire.Append(nil, missing.Inodes)...))
	if in, err = image.ReadHead(t.stream); err != nil {
		return nil, missing
	}
	return t.engine.prepare(pid, in, t)
}

// Lacks implements image.Move.
func (t *target) Lacks(inodes []uint32) error {
	t.lacks = inodes
	defer poll.KeepPolling() // for the rest of the image
	_, err := t.stream.Write(protocol.Frame(frameNeedInodes, wire.Append(nil, inodes)...))
	return err
}

// listen reads the frames that follow frameReady.
func (t *target) listen() {
	in, runs := protocol.FrameReader{R: commitReader{t}}, false
	for {
		k, data, err := in.Next()
		switch {
		case err != nil:
			if runs && t.query.Guest { // the requester may next ask the home node where the process is
				poll.Until(t.engine.ctx, protocol.GraceTimeout, t.cmd.CallerConnected)
			}
			if _ = t.stream.Close(); t.cutOff != nil {
				close(t.cutOff)
			}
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
