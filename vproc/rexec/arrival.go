package rexec

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/postcopy"
	"ssi/vproc/standin"
	"ssi/vproc/steer"
)

// arrival is a process that moves here. Once it runs it is a command like others, unless this is its home.
type target struct {
	*steer.Arrival
	engine         *Engine
	cmd            Incoming
	pid            int32
	atHome         bool // this node is the process's home
	query          CommitQuery
	stream         TimeoutConn
	listening      sync.WaitGroup
	group          *targetGroup   // nil: it comes alone
	predecessors   []*target      // of that
	finished       chan struct{}  // closed when it runs, or is never going to
	groupCommitted atomic.Bool    // another one of these has left its node
	pull           *postcopy.Pull // nil: it has all its memory
}

// arrive serves a stream of kind Moves, and then its process.
func (eng *Engine) serveTarget(from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var j streamHeader
	var req *Request
	_ = conn.SetReadDeadline(time.Now().Add(postcopy.Patience + IdleTimeout)) // see awaitPull
	err := binary.Read(conn, binary.BigEndian, &j)
	if err == nil {
		req, _, err = ReadOpening(TimeoutConn{conn})
	}
	if err != nil || req == nil || req.Spec.Place.PID == 0 {
		Refuse(conn, Failf(errno.Invalid, eng.c.Node, "%w", cmp.Or(err, resume.ErrFrame)))
		return
	}
	t := &target{Arrival: eng.steering.Arrive(), engine: eng, pid: req.Spec.Place.PID, atHome: j.Home == eng.c.Node,
		stream: TimeoutConn{conn}, query: CommitQuery{from, req.Session, from != j.Home}}
	t.query.Session.Inode, req.Exact = j.Inode, j.Exact
	build := t.restoreGuest
	if t.atHome {
		build = t.restoreHome
	}
	var f *Failure
	if t.cmd, f = eng.c.Host.Admit(j.Home, req); f != nil {
		Refuse(conn, f)
	}
	if t.cmd == nil {
		return
	}
	defer t.cmd.Close()
	defer t.listening.Wait()
	in, err := image.ReadHead(t.stream)
	if err == nil {
		leave := t.join(in.Process)
		err = build(in)
		leave()
	}
	if err != nil {
		t.cmd.Discard()
		t.End(false)
		kind := errno.Other
		if errors.Is(err, standin.ErrEnded) {
			kind = errno.Stale // the source takes a new snapshot
		}
		Refuse(conn, Failf(kind, eng.c.Node, "%w", err))
		return
	}
	_, _ = t.stream.Write(Frame(frameRunning))
	t.pull.Runs()
	t.cmd.Serve(t.listening.Wait)
}

// incoming implements migrate.Incoming.
type incoming struct {
	*command
	intermediate *intermediate // the intermediate surrogate that the process is restored into, or nil
	idle         string        // on the home node, the path of the setuid idle program
}

func (in *incoming) Decide(committed bool) { in.decide(committed) }

func (in *incoming) Decision() <-chan bool { return in.committed }

func (in *incoming) Failed() <-chan struct{} { return in.failed }

func (in *incoming) Err() error { return in.failure }

func (in *incoming) CallerConnected() bool { return in.resumed.Load() }

func (in *incoming) Create(dump *image.Process, restore func(*inject.Process) error) error {
	runner, pid := in.runner, in.identity.PID
	in.family = familyOf(dump)
	if err := in.io.Open(); err != nil {
		return err
	}
	defer in.io.CloseChild()
	in.io.CloseControl()
	defer runner.intermediates.expect(pid)()
	seize, err := in.reuseIntermediate(dump)
	if err == nil && in.intermediate == nil {
		seize, err = in.createIdle()
	}
	if err != nil {
		return err
	}
	runner.nodeLink.setPlaceholder(pid, true) // until it has left, the process is the one over there
	return sys.OnThread(func() error {
		p, err := seize()
		if in.io.CloseChild(); err != nil {
			runner.nodeLink.setPlaceholder(pid, false)
			return err
		}
		return restore(p)
	})
}

func (in *incoming) Publish() {
	if in.intermediate != nil {
		in.runner.intermediates.forget(in.intermediate, false)
	}
	in.runner.nodeLink.setPlaced(in.identity.PID, true)
	in.runner.nodeLink.setPlaceholder(in.identity.PID, false)
}

func (in *incoming) ForwardChildSignals(dump *image.Process) error {
	for _, child := range dump.Signalled() {
		if err := in.runner.mirrors.convert(in.p.pid, child); err != nil {
			return fmt.Errorf("what stands for its child %d: %w", child.PID, err)
		}
	}
	return nil
}

// build is step 4 on a target other than the home node. It returns when the process runs, or never will.
func (t *target) restoreGuest(in *image.Reader) error {
	return t.cmd.Create(in.Process, func(p *inject.Process) error {
		if err := t.restoreImage(p, in); err != nil {
			t.cmd.Abandon(p, in.Process.Members)
			return err
		}
		t.cmd.Publish()
		t.End(true)
		return p.Release()
	})
}

// restore makes a process of root that stands still the copy, and waits for the commit.
func (t *target) restoreImage(p *inject.Process, in *image.Reader) error {
	t.cmd.AdoptChildren(in.Process.Children)
	r, err := t.prepare(p.PID, in)
	if err != nil {
		return err
	}
	if r.DryRun {
		r.Close()
		_, _ = io.Copy(io.Discard, t.stream) // others of its company may need it meanwhile
		return errAborted
	}
	if r.Provisional {
		if r, err = t.stage(r, p); err != nil {
			return err
		}
	}
	err = r.Restore(p)
	if r.Close(); err != nil {
		return err
	}
	if err = t.awaitCommit(); err == nil {
		t.engine.resumeIPC(p, r.Files)
	}
	return err
}

var errAborted = errors.New("it has stayed")

func (in *incoming) AdoptChildren(children []*image.Child) {
	in.runner.procs.adoptChildren(children)
	for _, c := range children {
		if c.Status != nil {
			in.runner.mirrors.apply(in.req.Spec.Place.PID, childEvent{childStatus: childStatus{c.Pid, unix.WaitStatus(*c.Status)}})
		}
	}
}

// abandon ends a copy that is never going to run. Relatives that it has here keep a remnant.
func (in *incoming) Abandon(p *inject.Process, group []int32) {
	runner, pid := in.runner, in.identity.PID
	needed := in.intermediate != nil || runner.intermediates.needed(pid, func(pid int32) bool { return slices.Contains(group, pid) })
	if needed && runner.intermediates.convert(p, nil, [TokenSize]byte{}, func(*intermediate) {}) == nil {
		_ = in.p.pidfd.Close()
		in.p = nil
		return
	}
	if p.Kill(); in.intermediate != nil {
		runner.intermediates.forget(in.intermediate, false)
	}
	runner.nodeLink.setPlaceholder(pid, false)
}

// takeRemnant begins to make the process in its remnant, if it has one here. seize makes that a process of root with
// the standard streams.
func (in *incoming) reuseIntermediate(of *image.Process) (seize func() (*inject.Process, error), err error) {
	runner, place := in.runner, in.identity
	r := runner.intermediates.lookup(place.PID)
	if r == nil {
		return nil, nil
	}
	if own, _ := proc.RelativesOf(r.pid); own.Group != place.Group || own.Session != place.Session {
		return nil, errors.New("it has relatives here, and has changed its process group since it left them")
	}
	idle, remove, err := runner.programs.installIdle(int(r.pid))
	if err != nil {
		return nil, err
	}
	pidfd, err := unix.PidfdOpen(int(r.pid), 0)
	if err = cmp.Or(err, of.FitsOldTask(), runner.c.Places.Claim(place, in.family)); err == nil {
		runner.intermediates.with(r.pid, func(r *intermediate) {
			if in.family.Whole(r.pid) == nil {
				in.intermediate = r
				r.p.Swap(nil).Release()
			}
		})
	}
	if in.intermediate == nil {
		remove()
		return nil, errors.Join(cmp.Or(err, fmt.Errorf("a child %w", standin.ErrEnded)), unix.Close(pidfd))
	}
	runner.c.Places.Placed(place)
	in.attach(r.pid, os.NewFile(uintptr(pidfd), "pidfd"))
	return func() (p *inject.Process, err error) {
		defer remove()
		if p, err = image.Seize(runner.ctx, int(r.pid), nil); err == nil {
			if err = becomeRoot(p, idle, in.req.Name(), in.io.Child[:3]); err == nil {
				return p, nil
			}
			p.Kill()
		}
		runner.intermediates.forget(r, false)
		return nil, err
	}, nil
}

// makeIdle makes a process of root that has the place and the standard streams.
func (in *incoming) createIdle() (seize func() (*inject.Process, error), err error) {
	program, path, err := image.IdleProgram(proc.StandIn) // the next daemon ends it by that, if it is not noted yet
	if err != nil {
		return nil, err
	}
	defer func() { _ = program.Close() }()
	ctx, cancel := context.WithTimeout(in.runner.ctx, spawnTimeout)
	defer cancel()
	pid, pidfd, err := in.create(ctx, &proc.Spec{Argv: in.req.Spec.Argv, Path: path, Dir: "/", Place: in.identity,
		Session: in.req.Term != nil, Background: in.req.Spec.Background})
	if errors.Is(err, unix.EEXIST) {
		return nil, fmt.Errorf("its PID is in use here, or that of a relative: %w", errors.Unwrap(err))
	}
	if err != nil {
		return nil, err
	}
	in.attach(pid, pidfd)
	return func() (*inject.Process, error) { return image.Seize(in.runner.ctx, int(pid), nil) }, nil
}

func (in *incoming) attach(pid int32, pidfd *os.File) {
	in.p = newProcess(pid, pidfd)
	in.p.guest, in.p.group = true, in.identity.Group
	in.runner.procs.attach(in.p)
}

// prepare is image.Prepare. Files that are not here the other node is asked to serve.
func (t *target) prepare(pid int, in *image.Reader) (*image.Restorer, error) {
	if err := t.cmd.ForwardChildSignals(in.Process); err != nil {
		return nil, err
	}
	r, err := image.Prepare(t.engine.ctx, pid, in, t)
	missing, is := errors.AsType[*image.Missing](err)
	if !is {
		return r, err
	}
	_, _ = t.stream.Write(Frame(frameMissingFiles, wire.Append(nil, missing.Inodes)...)) // what follows fails then, too
	if in, err = image.ReadHead(t.stream); err != nil {
		return nil, missing
	}
	return image.Prepare(t.engine.ctx, pid, in, t)
}

// Lacks is that of image.Move.
func (t *target) Lacks(inodes []uint32) error {
	_, err := t.stream.Write(Frame(frameNeedInodes, wire.Append(nil, inodes)...))
	return err
}

// awaitCommit says that the process could run, and waits until it is known whether it has left. No time decides that.
func (t *target) awaitCommit() error {
	query := Message(MsgCommitQuery, wire.Append(nil, t.query)...)
	_, _ = t.stream.Write(Frame(frameReady)) // it may have arrived, whatever the error is
	t.listening.Go(t.listen)
	for {
		select {
		case committed := <-t.cmd.Decision():
			if !committed {
				return errAborted
			}
			t.commitGroup()
			return nil
		case <-t.cmd.Failed(): // a node that has left the cluster may still run the process for its own user
			if t.groupCommitted.Load() {
				return nil
			}
			return t.cmd.Err()
		case <-time.After(QueryInterval):
			t.engine.c.Notify(query)
		}
	}
}

// listen takes the rest of the stream.
func (t *target) listen() {
	in, runs := FrameReader{R: t.stream}, false
	for {
		k, data, err := in.Next()
		switch {
		case err != nil:
			if runs && t.query.Guest { // who has asked for the move may ask its home next where it is
				Until(t.engine.ctx, GraceTimeout, t.cmd.CallerConnected)
			}
			_ = t.stream.Close()
			return
		case k == frameAbort:
			t.cmd.Decide(false)
			return
		case k == frameCommit && !t.atHome: // at home the surrogate says when
			runs = true
			t.cmd.Decide(true)
		case k == KindInfo:
			t.cmd.Signal(data)
		}
	}
}

// pass gives the process the signal of a kindInfo.
func (in *incoming) Signal(data []byte) {
	if info, ok := DecodeInfo(data); ok && info.Code < 0 && info.Code != siTKill {
		_ = in.p.sendInfo(info)
	} else if ok {
		in.p.sendAs(info)
	}
}

// discard ends what build has made, and waits until its PID is free.
func (in *incoming) Discard() {
	in.io.Close()
	if in.p == nil {
		return
	}
	defer func() { _ = in.p.pidfd.Close() }()
	if in.from == 0 { // it is the surrogate
		return
	}
	_ = in.p.send(unix.SIGKILL, 0)
	select {
	case <-in.p.events:
	case <-time.After(CloseTimeout):
	}
}

func (in *incoming) Serve(awaitSignals func()) {
	if in.from != 0 {
		in.serve()
		return
	}
	in.forwardSignals()
	awaitSignals()
	_ = in.p.pidfd.Close()
}

func (in *incoming) Close() {
	_ = in.conn.Close()
	in.runner.sessions.unbind(in.command)
	in.runner.leave(in.command, &in.runner.commands)
}

// decide tells a process that waits here whether it has left its node. The first word counts.
func (c *command) decide(left bool) {
	select {
	case c.committed <- left:
	default:
	}
}

// orphaned reports whether the command is a process that has moved here from a node that is gone, or goes. It lives on
// then, as after the death of its parent and its terminal.
func (c *command) orphaned() bool {
	if c.committed == nil || !c.homeShutdown && (!Closed(c.failed) || c.failure.Err.Node != c.from) {
		return false
	}
	if c.io.Terminal() != nil {
		_ = c.p.send(unix.SIGHUP, 0)
	}
	for _, child := range c.family.Children { // nobody could tell of them any more
		c.runner.mirrors.apply(c.identity.PID, childEvent{childStatus: childStatus{child.PID, unix.WaitStatus(unix.SIGKILL)}})
	}
	for _, pid := range c.identity.Kin() {
		if id.PID(pid).Home() == c.from {
			c.runner.intermediates.exitedAtHome(pid)
		}
	}
	return true
}
