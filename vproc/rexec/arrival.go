package rexec

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/postcopy"
	"ssi/vproc/steer"
)

// arrival is a process that moves here. Once it runs it is a command like others, unless this is its home.
type arrival struct {
	*command
	*steer.Arrival
	doubt     doubt
	stream    lively
	listening sync.WaitGroup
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
		err = build(in)
	}
	if err != nil {
		a.discard()
		a.End(false)
		refuse(conn, lost(errno.Other, d.c.Node, "%w", err))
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
	a.family = familyOf(in.Process)
	for _, c := range in.Process.Children {
		if in.Process.DryRun && a.s.placed(c.Pid) != nil { // to make it would cost that its parent
			r, err := a.prepare(int(c.Pid), in)
			if err == nil {
				r.Close()
			}
			return cmp.Or(err, errors.New("it has stayed"))
		}
	}
	if err := a.makeIdle(); err != nil {
		return err
	}
	a.s.adopt(in.Process.Children)
	for _, c := range in.Process.Children {
		if c.Status != nil {
			a.mirror(childNews{c.Pid, unix.WaitStatus(*c.Status)})
		}
	}
	d, pid := a.s, a.place.PID
	d.TellStandIn(pid, true) // until it has left, the process is the one over there
	defer d.TellStandIn(pid, false)
	r, err := a.prepare(int(pid), in)
	if err != nil {
		return err
	}
	defer r.Close()
	return sys.OnThread(func() error {
		p, err := image.Seize(d.ctx, int(pid), nil)
		if err != nil {
			return err
		}
		if r.Provisional {
			r, err = a.stage(r, p)
		}
		if err == nil {
			err = r.Restore(p)
			r.Close()
		}
		if err == nil {
			err = a.awaitCommit()
		}
		if err != nil {
			p.Kill()
			return err
		}
		d.tellPlaced(pid, true)
		a.End(true)
		return p.Release()
	})
}

// makeIdle makes a process of root that has the place and the standard streams.
func (a *arrival) makeIdle() error {
	program, path, err := image.IdleProgram()
	if err != nil {
		return err
	}
	defer func() { _ = program.Close() }()
	if err := a.openFiles(); err != nil {
		return err
	}
	defer a.f.closeChild()
	a.f.closeControl()
	ctx, cancel := context.WithTimeout(a.s.ctx, spawnTime)
	defer cancel()
	pid, pidfd, err := a.create(ctx, &proc.Spec{Argv: a.req.spec.Argv, Path: path, Dir: "/", Place: a.place})
	if errors.Is(err, unix.EEXIST) {
		return errors.New("its parent, its leader or a child has come from here or moved here, or its PID is in use")
	}
	if err != nil {
		return err
	}
	a.p = newProcess(pid, pidfd)
	a.p.guest, a.p.group = true, a.place.Group
	a.s.attach(a.p)
	return nil
}

// prepare is image.Prepare. Files that are not here the other node is asked to serve.
func (a *arrival) prepare(pid int, in *image.Reader) (*image.Restorer, error) {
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
				return errors.New("it has stayed")
			}
			return nil
		case <-a.failed: // a node that has left the cluster may still run the process for its own user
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
	for _, child := range c.family.Children {
		c.mirror(childNews{child.PID, unix.WaitStatus(unix.SIGKILL)})
	}
	for _, pid := range c.place.Kin() {
		if id.PID(pid).Home() == c.from {
			c.s.c.Places.Gone(pid)
		}
	}
	return true
}
