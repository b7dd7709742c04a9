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
type arrival struct {
	*steer.Arrival
	s         *Engine
	cmd       Incoming
	pid       int32
	atHome    bool // this node is the process's home
	doubt     doubt
	stream    lively
	listening sync.WaitGroup
	company   *company       // nil: it comes alone
	before    []*arrival     // of that
	made      chan struct{}  // closed when it runs, or is never going to
	led       atomic.Bool    // another one of these has left its node
	pull      *postcopy.Pull // nil: it has all its memory
}

// arrive serves a stream of kind Moves, and then its process.
func (d *Engine) arrive(from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var j journey
	var req *request
	_ = conn.SetReadDeadline(time.Now().Add(postcopy.Patience + silentTime)) // see awaitPull
	err := binary.Read(conn, binary.BigEndian, &j)
	if err == nil {
		req, _, err = readOpening(lively{conn})
	}
	if err != nil || req == nil || req.spec.Place.PID == 0 {
		refuse(conn, lost(errno.Invalid, d.c.Node, "%w", cmp.Or(err, resume.ErrFrame)))
		return
	}
	a := &arrival{Arrival: d.steering.Arrive(), s: d, pid: req.spec.Place.PID, atHome: j.Home == d.c.Node,
		stream: lively{conn}, doubt: doubt{from, req.bond, from != j.Home}}
	a.doubt.Bond.Inode, req.exact = j.Inode, j.Exact
	build := a.build
	if a.atHome {
		build = a.comeHome
	}
	var f *Failure
	if a.cmd, f = d.c.Host.Admit(j.Home, req); f != nil {
		refuse(conn, f)
	}
	if a.cmd == nil {
		return
	}
	defer a.cmd.Close()
	defer a.listening.Wait()
	in, err := image.ReadHead(a.stream)
	if err == nil {
		leave := a.join(in.Process)
		err = build(in)
		leave()
	}
	if err != nil {
		a.cmd.Discard()
		a.End(false)
		kind := errno.Other
		if errors.Is(err, standin.ErrEnded) {
			kind = errno.Stale // the source takes a new snapshot
		}
		refuse(conn, lost(kind, d.c.Node, "%w", err))
		return
	}
	_, _ = a.stream.Write(frame(moveRuns))
	a.pull.Runs()
	a.cmd.Serve(a.listening.Wait)
}

// incoming implements migrate.Incoming.
type incoming struct {
	*command
	remnant *remnant // the intermediate surrogate that the process is restored into, or nil
	idle    string   // on the home node, the path of the setuid idle program
}

func (a *incoming) Decide(committed bool) { a.decide(committed) }

func (a *incoming) Decision() <-chan bool { return a.left }

func (a *incoming) Failed() <-chan struct{} { return a.failed }

func (a *incoming) Err() error { return a.failure }

func (a *incoming) CallerConnected() bool { return a.resumed.Load() }

func (a *incoming) Create(dump *image.Process, restore func(*inject.Process) error) error {
	d, pid := a.s, a.place.PID
	a.family = familyOf(dump)
	if err := a.f.openFiles(); err != nil {
		return err
	}
	defer a.f.closeChild()
	a.f.closeControl()
	defer d.intermediates.expect(pid)()
	seize, err := a.takeRemnant(dump)
	if err == nil && a.remnant == nil {
		seize, err = a.makeIdle()
	}
	if err != nil {
		return err
	}
	d.nodeLink.TellStandIn(pid, true) // until it has left, the process is the one over there
	return sys.OnThread(func() error {
		p, err := seize()
		if a.f.closeChild(); err != nil {
			d.nodeLink.TellStandIn(pid, false)
			return err
		}
		return restore(p)
	})
}

func (a *incoming) Publish() {
	if a.remnant != nil {
		a.s.intermediates.forgetRemnant(a.remnant, false)
	}
	a.s.nodeLink.tellPlaced(a.place.PID, true)
	a.s.nodeLink.TellStandIn(a.place.PID, false)
}

func (a *incoming) ForwardChildSignals(dump *image.Process) error {
	for _, child := range dump.Signalled() {
		if err := a.s.mirrors.retireMirror(a.p.pid, child); err != nil {
			return fmt.Errorf("what stands for its child %d: %w", child.PID, err)
		}
	}
	return nil
}

// build is step 4 on a target other than the home node. It returns when the process runs, or never will.
func (a *arrival) build(in *image.Reader) error {
	return a.cmd.Create(in.Process, func(p *inject.Process) error {
		if err := a.restore(p, in); err != nil {
			a.cmd.Abandon(p, in.Process.Members)
			return err
		}
		a.cmd.Publish()
		a.End(true)
		return p.Release()
	})
}

// restore makes a process of root that stands still the copy, and waits for the commit.
func (a *arrival) restore(p *inject.Process, in *image.Reader) error {
	a.cmd.AdoptChildren(in.Process.Children)
	r, err := a.prepare(p.PID, in)
	if err != nil {
		return err
	}
	if r.DryRun {
		r.Close()
		_, _ = io.Copy(io.Discard, a.stream) // others of its company may need it meanwhile
		return errStayed
	}
	if r.Provisional {
		if r, err = a.stage(r, p); err != nil {
			return err
		}
	}
	err = r.Restore(p)
	if r.Close(); err != nil {
		return err
	}
	if err = a.awaitCommit(); err == nil {
		a.s.resumeIPC(p, r.Files)
	}
	return err
}

var errStayed = errors.New("it has stayed")

func (a *incoming) AdoptChildren(children []*image.Child) {
	a.s.procs.adoptChildren(children)
	for _, c := range children {
		if c.Status != nil {
			a.s.mirrors.mirror(a.req.spec.Place.PID, childEnd{childNews: childNews{c.Pid, unix.WaitStatus(*c.Status)}})
		}
	}
}

// abandon ends a copy that is never going to run. Relatives that it has here keep a remnant.
func (a *incoming) Abandon(p *inject.Process, group []int32) {
	d, pid := a.s, a.place.PID
	needed := a.remnant != nil || d.intermediates.needsRemnant(pid, func(pid int32) bool { return slices.Contains(group, pid) })
	if needed && d.intermediates.retire(p, nil, [tokenSize]byte{}, func(*remnant) {}) == nil {
		_ = a.p.pidfd.Close()
		a.p = nil
		return
	}
	if p.Kill(); a.remnant != nil {
		d.intermediates.forgetRemnant(a.remnant, false)
	}
	d.nodeLink.TellStandIn(pid, false)
}

// takeRemnant begins to make the process in its remnant, if it has one here. seize makes that a process of root with
// the standard streams.
func (a *incoming) takeRemnant(of *image.Process) (seize func() (*inject.Process, error), err error) {
	d, place := a.s, a.place
	r := d.intermediates.remnant(place.PID)
	if r == nil {
		return nil, nil
	}
	if own, _ := proc.RelativesOf(r.pid); own.Group != place.Group || own.Session != place.Session {
		return nil, errors.New("it has relatives here, and has changed its process group since it left them")
	}
	idle, remove, err := d.programs.offerIdle(int(r.pid))
	if err != nil {
		return nil, err
	}
	pidfd, err := unix.PidfdOpen(int(r.pid), 0)
	if err = cmp.Or(err, of.FitsOldTask(), d.c.Places.Claim(place, a.family)); err == nil {
		d.intermediates.withRemnant(r.pid, func(r *remnant) {
			if a.family.Whole(r.pid) == nil {
				a.remnant = r
				r.p.Swap(nil).Release()
			}
		})
	}
	if a.remnant == nil {
		remove()
		return nil, errors.Join(cmp.Or(err, fmt.Errorf("a child %w", standin.ErrEnded)), unix.Close(pidfd))
	}
	d.c.Places.Placed(place)
	a.attach(r.pid, os.NewFile(uintptr(pidfd), "pidfd"))
	return func() (p *inject.Process, err error) {
		defer remove()
		if p, err = image.Seize(d.ctx, int(r.pid), nil); err == nil {
			if err = becomeRoot(p, idle, a.req.name(), a.f.child[:3]); err == nil {
				return p, nil
			}
			p.Kill()
		}
		d.intermediates.forgetRemnant(r, false)
		return nil, err
	}, nil
}

// makeIdle makes a process of root that has the place and the standard streams.
func (a *incoming) makeIdle() (seize func() (*inject.Process, error), err error) {
	program, path, err := image.IdleProgram(proc.StandIn) // the next daemon ends it by that, if it is not noted yet
	if err != nil {
		return nil, err
	}
	defer func() { _ = program.Close() }()
	ctx, cancel := context.WithTimeout(a.s.ctx, spawnTime)
	defer cancel()
	pid, pidfd, err := a.create(ctx, &proc.Spec{Argv: a.req.spec.Argv, Path: path, Dir: "/", Place: a.place,
		Session: a.req.term != nil, Background: a.req.spec.Background})
	if errors.Is(err, unix.EEXIST) {
		return nil, fmt.Errorf("its PID is in use here, or that of a relative: %w", errors.Unwrap(err))
	}
	if err != nil {
		return nil, err
	}
	a.attach(pid, pidfd)
	return func() (*inject.Process, error) { return image.Seize(a.s.ctx, int(pid), nil) }, nil
}

func (a *incoming) attach(pid int32, pidfd *os.File) {
	a.p = newProcess(pid, pidfd)
	a.p.guest, a.p.group = true, a.place.Group
	a.s.procs.attach(a.p)
}

// prepare is image.Prepare. Files that are not here the other node is asked to serve.
func (a *arrival) prepare(pid int, in *image.Reader) (*image.Restorer, error) {
	if err := a.cmd.ForwardChildSignals(in.Process); err != nil {
		return nil, err
	}
	r, err := image.Prepare(a.s.ctx, pid, in, a)
	missing, is := errors.AsType[*image.Missing](err)
	if !is {
		return r, err
	}
	_, _ = a.stream.Write(frame(moveMisses, wire.Append(nil, missing.Inodes)...)) // what follows fails then, too
	if in, err = image.ReadHead(a.stream); err != nil {
		return nil, missing
	}
	return image.Prepare(a.s.ctx, pid, in, a)
}

// Lacks is that of image.Move.
func (a *arrival) Lacks(inodes []uint32) error {
	_, err := a.stream.Write(frame(moveLacks, wire.Append(nil, inodes)...))
	return err
}

// awaitCommit says that the process could run, and waits until it is known whether it has left. No time decides that.
func (a *arrival) awaitCommit() error {
	doubt := note(noteDoubt, wire.Append(nil, a.doubt)...)
	_, _ = a.stream.Write(frame(moveReady)) // it may have arrived, whatever the error is
	a.listening.Go(a.listen)
	for {
		select {
		case committed := <-a.cmd.Decision():
			if !committed {
				return errStayed
			}
			a.leadOn()
			return nil
		case <-a.cmd.Failed(): // a node that has left the cluster may still run the process for its own user
			if a.led.Load() {
				return nil
			}
			return a.cmd.Err()
		case <-time.After(askAfter):
			a.s.c.Notify(doubt)
		}
	}
}

// listen takes the rest of the stream.
func (a *arrival) listen() {
	in, runs := frameReader{r: a.stream}, false
	for {
		k, data, err := in.next()
		switch {
		case err != nil:
			if runs && a.doubt.Guest { // who has asked for the move may ask its home next where it is
				soon(a.s.ctx, failTime, a.cmd.CallerConnected)
			}
			_ = a.stream.Close()
			return
		case k == moveBack:
			a.cmd.Decide(false)
			return
		case k == moveGo && !a.atHome: // at home the surrogate says when
			runs = true
			a.cmd.Decide(true)
		case k == kindInfo:
			a.cmd.Signal(data)
		}
	}
}

// pass gives the process the signal of a kindInfo.
func (a *incoming) Signal(data []byte) {
	if info, ok := decodeInfo(data); ok && info.Code < 0 && info.Code != siTKill {
		_ = a.p.sendInfo(info)
	} else if ok {
		a.p.sendAs(info)
	}
}

// discard ends what build has made, and waits until its PID is free.
func (a *incoming) Discard() {
	a.f.close()
	if a.p == nil {
		return
	}
	defer func() { _ = a.p.pidfd.Close() }()
	if a.from == 0 { // it is the surrogate
		return
	}
	_ = a.p.send(unix.SIGKILL, 0)
	select {
	case <-a.p.events:
	case <-time.After(closeTime):
	}
}

func (a *incoming) Serve(awaitSignals func()) {
	if a.from != 0 {
		a.serve()
		return
	}
	a.passSignals()
	awaitSignals()
	_ = a.p.pidfd.Close()
}

func (a *incoming) Close() {
	_ = a.conn.Close()
	a.s.sessions.unbind(a.command)
	a.s.leave(a.command, &a.s.commands)
}

// decide tells a process that waits here whether it has left its node. The first word counts.
func (c *command) decide(left bool) {
	select {
	case c.left <- left:
	default:
	}
}

// orphaned reports whether the command is a process that has moved here from a node that is gone, or goes. It lives on
// then, as after the death of its parent and its terminal.
func (c *command) orphaned() bool {
	if c.left == nil || !c.parted && (!closed(c.failed) || c.failure.Err.Node != c.from) {
		return false
	}
	if c.f.terminal() != nil {
		_ = c.p.send(unix.SIGHUP, 0)
	}
	for _, child := range c.family.Children { // nobody could tell of them any more
		c.s.mirrors.mirror(c.place.PID, childEnd{childNews: childNews{child.PID, unix.WaitStatus(unix.SIGKILL)}})
	}
	for _, pid := range c.place.Kin() {
		if id.PID(pid).Home() == c.from {
			c.s.intermediates.gone(pid)
		}
	}
	return true
}
