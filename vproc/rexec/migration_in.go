package rexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/standin"
)

// incoming implements migrate.Incoming.
type incoming struct {
	*command
	intermediate *intermediate     // the intermediate surrogate that the process is restored into, or nil
	idle         string            // on the home node, the path of the setuid idle program
	borrowed     bool              // the task existed before the migration; see intermediateTable.borrow
	template     *standin.Template // see UseTemplate; may be nil
	streamsOf    int32             // see ShareStreams
	caught       [][]byte          // on the home node, see migrationState.signals
}

func (in *incoming) Decide(committed bool) { in.decide(committed) }

func (in *incoming) Decision() <-chan bool { return in.committed }

func (in *incoming) Failed() <-chan struct{} { return in.failed }

func (in *incoming) Err() error { return in.failure }

func (in *incoming) CallerConnected() bool { return in.resumed.Load() }

func (in *incoming) SetArriving(is bool) {
	in.runner.nodeLink.setArriving(cmp.Or(in.identity.PID, in.req.Spec.Place.PID), is) // it has no identity at home
}

func (in *incoming) Create(dump *image.Process, restore func(*inject.Process) error) error {
	runner, pid := in.runner, in.identity.PID
	in.SetArriving(true)
	defer in.SetArriving(false)
	if in.family = familyOf(dump); in.req.InNewTree() {
		in.family = standin.Family{Job: true}
	}
	in.family.Template, in.family.Inherits = in.template, dump.Inherits()
	if f := in.reserveInherited(); f != nil {
		return f
	}
	if err := in.io.Open(); err != nil {
		return err
	}
	defer in.io.CloseChild()
	in.io.CloseControl()
	if err := in.takeCallerStreams(); err != nil {
		return err
	}
	defer runner.intermediates.expect(pid)()
	in.borrowed = !in.req.InNewTree() && (runner.intermediates.lookup(pid) != nil || runner.c.Places.Stands(pid))
	if in.borrowed {
		users := dump.Credentials.Users
		err := runner.intermediates.borrow(pid, userIDs{uint32(users[0]), uint32(users[1]), uint32(users[2])})
		if in.borrowed = err == nil; err != nil && !errors.Is(err, unix.ESRCH) {
			return err
		}
		defer runner.intermediates.borrowed().Drop(pid)
	}
	seize, err := in.reuseIntermediate(dump)
	if err == nil && in.intermediate == nil {
		seize, err = in.createIdle()
	}
	if err != nil {
		return err
	}
	runner.nodeLink.setPlaceholder(pid, true) // until the commit, the real process is on the source
	return sys.OnThread(func() error {
		p, err := seize()
		if in.io.CloseChild(); err != nil {
			runner.nodeLink.setPlaceholder(pid, false)
			return err
		}
		if _, is := runner.intermediates.borrowedIDs(pid); is {
			_ = p.Park(false) // fails only if the process was killed
		}
		return restore(p)
	})
}

func (in *incoming) UseTemplate(t *image.Spooled) (release func()) {
	in.template = &standin.Template{Start: t.Start, Size: t.End - t.Start, Calls: t.Calls(), Fill: t.Fill,
		Files: t.Files(), FileCalls: t.FileCalls}
	return func() { in.runner.c.Places.Unload(in.template) }
}

func (in *incoming) StoreCommand() { in.startJournal() }

// forgetIntermediate records that the task will not become an intermediate surrogate again.
func (in *incoming) forgetIntermediate() {
	if in.runner.intermediates.borrowed().Drop(in.identity.PID); in.intermediate != nil {
		in.runner.intermediates.forget(in.intermediate, false)
		in.intermediate = nil
	}
}

func (in *incoming) Publish() {
	if in.forgetIntermediate(); in.req.Adopted {
		in.publishMember()
		return
	}
	in.runner.nodeLink.setPlaced(in.identity.PID, true)
	in.runner.nodeLink.setPlaceholder(in.identity.PID, false)
}

func (in *incoming) ForwardChildSignals(dump *image.Process) error {
	if in.req.Adopted { // its children follow
		return nil
	}
	for _, child := range dump.Signalled() {
		if err := in.runner.mirrors.convert(in.p.pid, child); err != nil {
			return fmt.Errorf("create a surrogate for child %d: %w", child.PID, err)
		}
	}
	return nil
}

func (in *incoming) AdoptChildren(children []*image.Child) {
	in.runner.procs.adoptChildren(children)
	for _, c := range children {
		if c.Status != nil {
			in.runner.mirrors.apply(in.req.Spec.Place.PID,
				childEvent{childStatus: childStatus{c.Pid, unix.WaitStatus(*c.Status)}})
		}
	}
}

// Abandon ends a copy that will never run. If it has relatives here, it becomes an intermediate surrogate.
func (in *incoming) Abandon(p *inject.Process, group []int32) {
	runner, pid := in.runner, in.identity.PID
	in.journal.Drop()
	needed := in.intermediate != nil ||
		runner.intermediates.needed(pid, func(pid int32) bool { return slices.Contains(group, pid) })
	if in.req.Recalled {
		runner.adopted.depart(pid)
	}
	if needed && !in.req.InNewTree() &&
		runner.intermediates.convert(p, nil, [protocol.TokenSize]byte{}, func(*intermediate) {}) == nil {
		_ = in.p.pidfd.Close()
		in.p, in.intermediate = nil, nil
		return
	}
	p.Kill()
	in.forgetIntermediate()
	runner.nodeLink.setPlaceholder(pid, false)
}

// reuseIntermediate claims the process's intermediate surrogate, if it has one here. seize turns that into a frozen
// root process with the standard streams.
func (in *incoming) reuseIntermediate(of *image.Process) (seize func() (*inject.Process, error), err error) {
	runner, place := in.runner, in.identity
	r := runner.intermediates.lookup(place.PID)
	if r == nil {
		return nil, nil
	}
	if own, _ := proc.RelativesOf(r.pid); own.Group != place.Group || own.Session != place.Session {
		return nil, errors.New("it has changed its process group since it left relatives on this node")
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
		in.forgetIntermediate()
		return nil, err
	}, nil
}

// createIdle creates an idle root process with the command's identity and standard streams.
func (in *incoming) createIdle() (seize func() (*inject.Process, error), err error) {
	program, err := in.openIdle()
	if err != nil {
		return nil, err
	}
	defer func() { _ = program.Close() }()
	ctx, cancel := context.WithTimeout(in.runner.ctx, idleTimeout)
	defer cancel()
	pid, pidfd, err := in.create(ctx, &proc.Spec{Argv: in.req.Spec.Argv, Dir: "/", Place: in.identity,
		Session: in.req.Term != nil, Background: in.req.Spec.Background}, program)
	if errors.Is(err, unix.EEXIST) {
		return nil, fmt.Errorf("its PID or a relative's PID is in use on this node: %w", errors.Unwrap(err))
	}
	if err != nil {
		return nil, err
	}
	in.attach(pid, pidfd)
	return func() (*inject.Process, error) { return image.Seize(in.runner.ctx, int(pid), nil) }, nil
}

// openIdle opens the program for createIdle.
func (in *incoming) openIdle() (*os.File, error) {
	lasting := filepath.Join(in.runner.programs.dir, "idle")
	if in.borrowed && in.runner.programs.install(int(in.identity.PID), lasting, 0o700) == nil { // or it has exited
		return os.Open(fmt.Sprintf("/proc/%d/root%s", in.identity.PID, lasting))
	}
	// The name lets a restarted rexecd kill the process before it is recorded.
	program, _, err := image.IdleProgram(proc.StandIn)
	return program, err
}

func (in *incoming) attach(pid int32, pidfd *os.File) {
	in.p = newProcess(pid, pidfd)
	in.p.guest, in.p.group, in.p.session = true, in.identity.Group, in.runner.sessions.digest(in.command)
	if in.runner.procs.attach(in.p); in.req.Adopted {
		in.runner.adopted.add(in.p, true)
	}
}

func (in *incoming) Signal(data []byte) {
	if info, ok := protocol.DecodeInfo(data); ok && info.Code < 0 && info.Code != siTKill {
		_ = in.p.sendInfo(info)
	} else if ok {
		in.p.sendAs(info)
	}
}

func (in *incoming) Discard() {
	in.io.Close()
	if in.p == nil {
		return
	}
	defer func() { _ = in.p.pidfd.Close() }()
	if in.from == 0 { // the process is the surrogate
		return
	}
	defer in.runner.nodeLink.setPlaceholder(in.identity.PID, false) // if it ended before Abandon
	defer in.forgetIntermediate()
	_ = in.p.send(unix.SIGKILL, 0)
	select {
	case <-in.p.events:
	case <-time.After(protocol.CloseTimeout):
	}
}

func (in *incoming) Serve(awaitSignals func()) {
	if in.req.Adopted {
		in.runner.nodeLink.setPlaceholder(in.identity.PID, false) // if it ended before Publish
		in.journal.Drop()
		awaitSignals()
		in.finishMember()
		return
	}
	if in.from != 0 {
		in.runner.nodeLink.setPlaceholder(in.identity.PID, false) // if it ended before Publish
		in.forgetIntermediate()
		in.serve()
		return
	}
	in.forwardSignals()
	awaitSignals()
	_ = in.p.pidfd.Close()
}

func (in *incoming) Close() {
	in.locks.abandon()
	_ = in.conn.Close()
	in.runner.sessions.unbind(in.command)
	in.runner.dismiss(in.command)
	in.attachMu.Lock() // attaching reads the journal
	defer in.attachMu.Unlock()
	in.journal.Close()
}

// decide tells an arriving process whether the source has committed. The first answer counts.
func (c *command) decide(left bool) {
	select {
	case c.committed <- left:
	default:
	}
}

// orphaned reports whether the command is a migrated process whose home node has left or is shutting down. If so, this
// node adopts it. It runs on, as if it had lost its parent and terminal.
func (c *command) orphaned() bool {
	if c.committed == nil || !c.homeShutdown && (!poll.Closed(c.failed) || c.failure.Err.Node != c.from) {
		return false
	}
	session := c.p.session
	if c.homeShutdown { // the caller may still reconnect, which must not end the process; see endAbandoned
		session = ""
	}
	c.runner.adopted.adopt(c.p, session)
	c.runner.adopted.leaveGuests(c.p.pid, image.Origin(int(c.p.pid)))
	if c.io.Terminal() != nil {
		_ = c.p.send(unix.SIGHUP, 0)
	}
	for _, child := range c.family.Children { // their state can no longer be reported
		c.runner.mirrors.apply(c.identity.PID,
			childEvent{childStatus: childStatus{child.PID, unix.WaitStatus(unix.SIGKILL)}})
	}
	for _, pid := range c.identity.Kin() {
		if id.PID(pid).Home() == c.from {
			c.runner.intermediates.exitedAtHome(pid)
		}
	}
	return true
}

func familyOf(p *image.Process) (f standin.Family) {
	for _, a := range p.Ancestors {
		var place proc.Place
		if wire.Decode(a, &place) {
			f.Ancestors = append(f.Ancestors, place)
		}
	}
	for _, c := range p.Children {
		f.Children = append(f.Children, proc.Place{PID: c.Pid, Group: c.Group, Session: c.Session})
	}
	return f
}
