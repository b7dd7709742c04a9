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
	*command
	*steer.Arrival
	doubt     doubt
	stream    lively
	listening sync.WaitGroup
	remnant   *remnant       // in which it is made; or nil
	company   *company       // nil: it comes alone
	before    []*arrival     // of that
	made      chan struct{}  // closed when it runs, or is never going to
	led       atomic.Bool    // another one of these has left its node
	pull      *postcopy.Pull // nil: it has all its memory
}

// arrive serves a stream of kind Moves, and then its process.
func (d *Daemon) arrive(from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var j journey
	var req *request
	_ = conn.SetReadDeadline(time.Now().Add(postcopy.Patience + silentTime)) // see awaitPull
	err := binary.Read(conn, binary.BigEndian, &j)
	if err == nil {
		req, _, err = readOpening(lively{conn})
	}
	if err != nil || req == nil || req.spec.Place.PID == 0 || d.c.Places == nil {
		refuse(conn, lost(errno.Invalid, d.c.Node, "%w", cmp.Or(err, resume.ErrFrame)))
		return
	}
	a := &arrival{command: d.newCommand(j.Home, req), Arrival: d.steering.Arrive(), stream: lively{conn},
		doubt: doubt{from, req.bond, from != j.Home}}
	a.doubt.Bond.Inode, a.left, req.exact = j.Inode, make(chan bool, 1), j.Exact
	a.in.limit += pipeSize // what the node before has given back
	build := a.build
	if j.Home == d.c.Node {
		a.from, build = 0, a.comeHome
	} else {
		a.place = req.spec.Place
	}
	if f := d.enter(d.ctx, a.command, a.from, &d.commands); f != nil {
		refuse(conn, f)
		return
	}
	defer d.leave(a.command, &d.commands)
	if d.register(a.command) == nil {
		return
	}
	defer d.unbind(a.command)
	defer func() { _ = a.conn.Close() }()
	defer a.listening.Wait()
	in, err := image.ReadHead(a.stream)
	if err == nil {
		leave := a.join(in.Process)
		err = build(in)
		leave()
	}
	if err != nil {
		a.discard()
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
	if a.from != 0 {
		a.serve()
	} else {
		a.passSignals()
	}
}

// build returns when the process runs, or is never going to.
func (a *arrival) build(in *image.Reader) error {
	d, pid := a.s, a.place.PID
	a.family = familyOf(in.Process)
	if err := a.openFiles(); err != nil {
		return err
	}
	defer a.f.closeChild()
	a.f.closeControl()
	defer d.expect(pid)()
	seize, err := a.takeRemnant(in.Process)
	if err == nil && a.remnant == nil {
		seize, err = a.makeIdle()
	}
	if err != nil {
		return err
	}
	d.TellStandIn(pid, true) // until it has left, the process is the one over there
	return sys.OnThread(func() error {
		p, err := seize()
		if a.f.closeChild(); err != nil {
			d.TellStandIn(pid, false)
			return err
		}
		if err := a.restore(p, in); err != nil {
			a.abandon(p, in.Process.Members)
			return err
		}
		if a.remnant != nil {
			d.forgetRemnant(a.remnant, false)
		}
		d.tellPlaced(pid, true)
		d.TellStandIn(pid, false)
		a.End(true)
		return p.Release()
	})
}

// restore makes a process of root that stands still the copy, and waits for the commit.
func (a *arrival) restore(p *inject.Process, in *image.Reader) error {
	a.s.adoptChildren(in.Process.Children)
	a.mirrorEnded(in.Process.Children)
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

// mirrorEnded ends the mirrors of children that have ended.
func (a *arrival) mirrorEnded(children []*image.Child) {
	for _, c := range children {
		if c.Status != nil {
			a.s.mirror(a.req.spec.Place.PID, childEnd{childNews: childNews{c.Pid, unix.WaitStatus(*c.Status)}})
		}
	}
}

// abandon ends a copy that is never going to run. Relatives that it has here keep a remnant.
func (a *arrival) abandon(p *inject.Process, company []int32) {
	d, pid := a.s, a.place.PID
	needed := a.remnant != nil || d.needsRemnant(pid, func(pid int32) bool { return slices.Contains(company, pid) })
	if needed && d.retire(p, nil, [tokenSize]byte{}, func(*remnant) {}) == nil {
		_ = a.p.pidfd.Close()
		a.p = nil
		return
	}
	if p.Kill(); a.remnant != nil {
		d.forgetRemnant(a.remnant, false)
	}
	d.TellStandIn(pid, false)
}

// takeRemnant begins to make the process in its remnant, if it has one here. seize makes that a process of root with
// the standard streams.
func (a *arrival) takeRemnant(of *image.Process) (seize func() (*inject.Process, error), err error) {
	d, place := a.s, a.place
	r := d.remnant(place.PID)
	if r == nil {
		return nil, nil
	}
	if own, _ := proc.RelativesOf(r.pid); own.Group != place.Group || own.Session != place.Session {
		return nil, errors.New("it has relatives here, and has changed its process group since it left them")
	}
	idle, remove, err := d.offerIdle(int(r.pid))
	if err != nil {
		return nil, err
	}
	pidfd, err := unix.PidfdOpen(int(r.pid), 0)
	if err = cmp.Or(err, of.FitsOldTask(), d.c.Places.Claim(place, a.family)); err == nil {
		d.withRemnant(r.pid, func(r *remnant) {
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
		d.forgetRemnant(r, false)
		return nil, err
	}, nil
}

// makeIdle makes a process of root that has the place and the standard streams.
func (a *arrival) makeIdle() (seize func() (*inject.Process, error), err error) {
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

func (a *arrival) attach(pid int32, pidfd *os.File) {
	a.p = newProcess(pid, pidfd)
	a.p.guest, a.p.group = true, a.place.Group
	a.s.attach(a.p)
}

// prepare is image.Prepare. Files that are not here the other node is asked to serve.
func (a *arrival) prepare(pid int, in *image.Reader) (*image.Restorer, error) {
	for _, child := range in.Process.Signalled() {
		if err := a.s.retireMirror(int32(pid), child); err != nil {
			return nil, fmt.Errorf("what stands for its child %d: %w", child.PID, err)
		}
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
		case left := <-a.left:
			if !left {
				return errStayed
			}
			a.leadOn()
			return nil
		case <-a.failed: // a node that has left the cluster may still run the process for its own user
			if a.led.Load() {
				return nil
			}
			return a.failure
		case <-time.After(askAfter):
			a.s.tell(doubt)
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
				soon(a.s.ctx, failTime, a.resumed.Load)
			}
			_ = a.stream.Close()
			return
		case k == moveBack:
			a.decide(false)
			return
		case k == moveGo && a.from != 0: // at home the surrogate says when
			runs = true
			a.decide(true)
		case k == kindInfo:
			a.pass(data)
		}
	}
}

// pass gives the process the signal of a kindInfo.
func (a *arrival) pass(data []byte) {
	if info, ok := decodeInfo(data); ok && info.Code < 0 && info.Code != siTKill {
		_ = a.p.sendInfo(info)
	} else if ok {
		a.p.sendAs(info)
	}
}

// discard ends what build has made, and waits until its PID is free.
func (a *arrival) discard() {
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
		c.s.mirror(c.place.PID, childEnd{childNews: childNews{child.PID, unix.WaitStatus(unix.SIGKILL)}})
	}
	for _, pid := range c.place.Kin() {
		if id.PID(pid).Home() == c.from {
			c.s.gone(pid)
		}
	}
	return true
}
