package server

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"ssi/backup/pax"
	"ssi/backup/pull"
	"ssi/cfs/rpc"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// holdTime is how long changes wait at most for a snapshot to begin.
	holdTime = 2 * time.Second
	// turnTime is how long a snapshot waits for the end of another, whose command may just have been killed.
	turnTime = time.Second
	// flushBatch is how many tokens are asked for at a time, so that programs get their turns in between.
	flushBatch = 256

	firstPoll, lastPoll = 200 * time.Microsecond, 20 * time.Millisecond
)

// SnapshotRequest begins the connection of a snapshot, in JSON. Then its sender pulls (package pull) three empty
// frames and the files (package pax). The empty frames say:
//
//  1. The server has all that programs had written before the request.
//  2. Changes are held: this is the state that the files will have.
//  3. They go on, and were held until now.
//
// So what happens between 2 and 3, on any number of servers, is of one point in time.
type SnapshotRequest struct {
	Dir    string `json:"dir"`    // where users see the export
	Prefix string `json:"prefix"` // of the paths in the archive, which go on with those of users
	// What matches a pattern (path.Match) of Exclude is left out with all below it, unless it matches one of Keep.
	Exclude []string `json:"exclude"`
	Keep    []string `json:"keep"`
}

// ServeSnapshot serves such a connection of a node whose certificate was checked, and closes it.
func (s *Server) ServeSnapshot(node id.Node, conn net.Conn) error {
	var r SnapshotRequest
	_ = conn.SetReadDeadline(time.Now().Add(helloTime))
	request := json.NewDecoder(io.LimitReader(conn, pull.MaxData))
	if err := request.Decode(&r); err != nil {
		return errors.Join(err, conn.Close())
	}
	_ = conn.SetReadDeadline(time.Time{})
	ctx, cancel := context.WithCancelCause(s.life)
	defer cancel(nil)
	out := pull.NewSender(ctx, cancel, readAhead{conn, io.MultiReader(request.Buffered(), conn)})
	err := errEnded
	if s.enter() {
		defer s.serving.Done() // after End, because the process may exit as soon as Run returns
		err = s.sendSnapshot(newSnapshot(ctx, cancel, s.files, s.state), node, r, out)
	}
	out.End(err)
	return err
}

// readAhead is a connection of which too much was read.
type readAhead struct {
	net.Conn
	r io.Reader
}

func (c readAhead) Read(b []byte) (int, error) { return c.r.Read(b) }

var errEnded = errors.New("the CFS server is stopping or moving; try again")

func (s *Server) sendSnapshot(p *snapshot, node id.Node, r SnapshotRequest, out *pull.Sender) error {
	if err := s.awaitSnapshots(p.ctx, node); err != nil {
		return err
	}
	defer func() {
		p.close()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.snapshot, s.snapshotFor = nil, 0
	}()
	for _, step := range []func(*snapshot) error{s.flush, s.hold, (*snapshot).release} {
		if err := out.Step(func() error { return step(p) }); err != nil {
			return err
		}
	}
	w := walk{snapshot: p, SnapshotRequest: r, out: bufio.NewWriterSize(out, pull.MaxData),
		links: map[rpc.Handle]*pax.File{}}
	err := w.tree(r.Dir, s.files.rootHandle)
	if err == nil {
		err = w.out.Flush()
	}
	return cmp.Or(context.Cause(p.ctx), err)
}

// until waits until ok, which is called under Server.mu.
func (s *Server) until(ctx context.Context, ok func() bool) error {
	for range retry.Until(ctx, firstPoll, lastPoll) {
		s.mu.Lock()
		done := ok()
		s.mu.Unlock()
		if done {
			return nil
		}
	}
	return context.Cause(ctx)
}

// awaitSnapshots lets one be taken at a time.
func (s *Server) awaitSnapshots(ctx context.Context, node id.Node) error {
	ctx, cancel := context.WithTimeout(ctx, turnTime)
	defer cancel()
	var other id.Node
	if s.until(ctx, func() bool {
		other, s.snapshotFor = s.snapshotFor, cmp.Or(s.snapshotFor, node)
		return other == 0
	}) != nil {
		return fmt.Errorf("node %d is taking a snapshot of this file system; wait for it, or cancel it", other)
	}
	return nil
}

// flush has the clients send what they and their kernels have written, as a reader would. Who does not is evicted.
func (s *Server) flush(p *snapshot) error {
	if err := s.until(p.ctx, func() bool { return !s.recovering }); err != nil {
		return err
	}
	s.mu.Lock()
	written := s.tokens.Written()
	s.mu.Unlock()
	for batch := range slices.Chunk(written, flushBatch) {
		s.mu.Lock()
		now := time.Now()
		for _, h := range batch {
			s.dispatch(s.tokens.Demote(h, now))
		}
		s.mu.Unlock()
		if err := s.until(p.ctx, func() bool { return len(s.tokens.Overdue(now.Add(1))) == 0 }); err != nil {
			return err
		}
	}
	return nil
}

// hold has new changes wait, and waits for those that are under way.
func (s *Server) hold(p *snapshot) error {
	p.late = time.AfterFunc(holdTime, func() {
		p.giveUp(fmt.Errorf("the snapshot did not start within %v: a disk or node is slow; try again", holdTime))
	})
	s.mu.Lock()
	s.snapshot = p
	s.mu.Unlock()
	return s.until(p.ctx, func() bool { return s.writing == 0 })
}

// release ends that.
func (p *snapshot) release() error {
	p.late.Stop()
	close(p.released)
	return context.Cause(p.ctx)
}

// preserve is called before a change, which must begin before Server.mu is let go again. It may let go of that.
func (s *Server) preserve(r *rpc.Request) {
	for p := (*snapshot)(nil); s.snapshot != nil && s.snapshot != p; {
		p = s.snapshot
		s.mu.Unlock()
		select {
		case <-p.released:
			p.try(func() error { return p.before(r) })
		case <-p.ctx.Done():
		}
		s.mu.Lock()
	}
}
