package rexec

import (
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/socket"
)

// outgoing implements migrate.Outgoing.
type outgoing struct {
	c       *command
	aborted chan<- bool // see pauseCaller; nil before Pause
}

func (o *outgoing) User() (uid, gid uint32) { return o.c.req.Spec.UID, o.c.req.Spec.GID }

func (o *outgoing) Flush() error {
	aborted, err := o.c.pauseCaller(false)
	aborted <- true
	return err
}

func (o *outgoing) Pause(goesHome bool) (_ *image.Streams, err error) {
	o.c.migrating.Store(true)
	if o.aborted, err = o.c.pauseCaller(goesHome); err != nil {
		return nil, err
	}
	streams := o.c.streams()
	streams.Typed, err = o.c.peekTyped(goesHome)
	return streams, err
}

// peekTyped returns the unread input of a paused command's terminal. It fails if that cannot go along.
func (c *command) peekTyped(goesHome bool) (typed *image.Pty, err error) {
	unread := fmt.Errorf("its terminal has unread input; %w when it has read that", socket.ErrBusy)
	if c.io.TypedInTransit() {
		return nil, unread
	} else if c.io.Term == nil || c.io.User.Displaced() {
		return nil, nil
	}
	err = sys.Control(c.io.Term, func(master int) error {
		slave, err := sys.OpenPtySlave(master, unix.O_RDWR|unix.O_NONBLOCK)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(slave) }()
		typed, err = image.PeekTyped(slave)
		return err
	})
	if typed != nil && goesHome { // newer input may be waiting in the caller's terminal
		return nil, unread
	}
	return typed, err
}

func (o *outgoing) Streams() *image.Streams { return o.c.streams() }

// pauseTimeout is how long a caller may take to deliver all of its command's output.
const pauseTimeout = 2 * time.Second

// handover describes a committed migration to another node.
type handover struct {
	event            migrationEvent
	stdin            *os.File        // the process's end of the stdin pipe; may be nil
	intermediateDone <-chan struct{} // closed when the intermediate surrogate ends; nil if no children stayed
}

func (o *outgoing) CheckChildren(dump *image.Process, set *image.Set, to id.Node) error {
	c, goesHome := o.c, to == id.PID(o.c.identity.PID).Home()
	for _, child := range dump.Children {
		switch here := slices.Contains(c.runner.intermediates.dependants(c.identity.PID), child.Pid); {
		case here && !c.canKeepLink.Load():
			return fmt.Errorf("its child %d would stay behind, and its caller on node %d cannot track it; %w",
				child.Pid, c.from, socket.ErrBusy)
		case child.Status != nil || set.Has(int(child.Pid)):
		case here && c.io.IsReader(child.Pid):
			return fmt.Errorf("its child %d reads the same input; use migrate -t, or %w", child.Pid, socket.ErrBusy)
		case goesHome && migrate.HasTerminal(dump) && id.PID(child.Pid).Home() != to:
			return fmt.Errorf("terminal signals at home would not reach its child %d; use migrate -t, or %w",
				child.Pid, socket.ErrBusy)
		}
	}
	return c.checkOrphans(set)
}

// checkOrphans fails if the command leads a session with a terminal, and an orphan in the foreground would stay
// behind. The kernel would take the leader's departure for its exit, and send the orphan SIGHUP.
func (c *command) checkOrphans(set *image.Set) error {
	leader := c.identity.PID
	if c.io.Terminal() == nil {
		return nil
	}
	own, _ := proc.RelativesOf(leader)
	if own.Session != leader || own.Terminal == 0 {
		return nil
	}
	for _, pid := range proc.Children(1) {
		if r, _ := proc.RelativesOf(pid); pid != leader && r.Group == own.Foreground && r.State != 'Z' &&
			!set.Has(int(pid)) && !c.runner.c.Places.Stands(pid) {
			return fmt.Errorf("process %d of its session would stay behind and get SIGHUP; use migrate -t, or %w",
				pid, socket.ErrBusy)
		}
	}
	return nil
}

func (c *command) newHandover(to id.Node, token [protocol.TokenSize]byte, stdin *os.File) *handover {
	h := &handover{event: migrationEvent{Type: eventMigrated, Node: to, Token: token}, stdin: stdin}
	if to == id.PID(c.identity.PID).Home() {
		h.event.Type = eventReturned
	}
	return h
}

func (o *outgoing) Commit(p *inject.Process, dump *image.Process, to id.Node, token [protocol.TokenSize]byte,
	inGroup func(int32) bool) error {
	c, runner, pid := o.c, o.c.runner, o.c.identity.PID
	if !c.p.alive() || poll.Closed(c.done) || unix.PtraceInterrupt(p.PID) != nil {
		return errors.New("it exited or lost its caller during the migration")
	}
	h := c.newHandover(to, token, stdinOf(dump))
	// The copy believes that these children are alive. Only an intermediate surrogate can report a later exit.
	reports := c.canKeepLink.Load() && (len(runner.intermediates.dependants(pid)) > 0 ||
		slices.ContainsFunc(dump.Children, func(child *image.Child) bool {
			return child.Status == nil && runner.isHome(child.Pid) && !inGroup(child.Pid)
		}))
	if !reports && !runner.intermediates.needed(pid, inGroup) {
		c.journal.SetHandover(persist.Handover{Committed: true, Node: to, Token: token}, h.stdin)
		c.migrated.Store(h) // from now on, the exit is reported as a migration
		p.End()
		return nil
	}
	c.journal.SetHandover(persist.Handover{Intermediate: true, Reports: reports, Node: to, Token: token}, h.stdin)
	var reporter *command
	if reports {
		reporter = c
	}
	err := runner.intermediates.convert(p, reporter, token, func(r *intermediate) {
		if reporter != nil {
			h.intermediateDone = r.done
		}
		c.journal.Update(func(s *persist.State) { s.Handover.Committed = true })
		c.migrated.Store(h)
	})
	if err != nil {
		c.journal.SetHandover(persist.Handover{}, nil)
		_ = h.stdin.Close()
	}
	return err
}

func (o *outgoing) End(committed bool) {
	c := o.c
	if paused := c.migrating.Swap(committed); o.aborted != nil {
		o.aborted <- !committed
	} else if paused && !committed { // by the previous rexecd
		c.announceMu.Lock()
		c.runner.tasks.Go(func() { // the write may block
			defer c.announceMu.Unlock()
			c.announceAbort()
		})
	}
}

// pauseCaller waits until the caller has received all output and stopped sending. Afterwards, even on error, send on
// result whether the migration was aborted.
func (c *command) pauseCaller(home bool) (result chan<- bool, err error) {
	aborted, try := make(chan bool, 1), uint8(c.attempts.Add(1))
	late := time.NewTimer(pauseTimeout)
	defer late.Stop()
	const notFlushed = "its output is not being read, or its caller on node %d runs an older ssi"
	if !poll.Until(c.runner.ctx, pauseTimeout, c.io.Flushed) {
		return aborted, fmt.Errorf(notFlushed, c.from)
	}
	c.runner.tasks.Go(func() { // the writes may block
		c.announceMu.Lock()
		defer c.announceMu.Unlock()
		c.journal.Update(func(s *persist.State) { s.Migrating, s.Attempt = true, try })
		c.write(protocol.Frame(protocol.KindMigration,
			wire.Append(nil, migrationEvent{Type: eventBegin, Attempt: try})...))
		if <-aborted {
			c.announceAbort()
		}
	})
	for {
		select {
		case answer := <-c.acks:
			if answer[0] == try {
				return aborted, c.io.CheckInput(home, answer[1])
			}
		case <-late.C:
			return aborted, fmt.Errorf(notFlushed, c.from)
		}
	}
}

// announceAbort lets the caller send again. It is harmless if the caller is not paused. c.announceMu must be held.
func (c *command) announceAbort() {
	c.write(protocol.Frame(protocol.KindMigration, wire.Append(nil, migrationEvent{Type: eventAborted})...))
	c.journal.Update(func(s *persist.State) { s.Migrating = false })
}

// streams identifies the pipes and terminal that connect the process to its caller.
func (c *command) streams() *image.Streams {
	s := &image.Streams{Pipes: c.io.Pipes, Shared: c.canKeepLink.Load()}
	if t := c.req.TTY; t != nil {
		if s.TerminalAt = bits.TrailingZeros8(t.Files); t.Files == 0 {
			s.TerminalAt = -1
		}
	}
	if t := c.io.Terminal(); t != nil {
		_ = sys.Control(t, func(fd int) (err error) {
			s.Terminal, err = unix.IoctlGetUint32(fd, unix.TIOCGDEV)
			return err
		})
	}
	return s
}

func (o *outgoing) Request(token [protocol.TokenSize]byte) (*protocol.Request, error) {
	c := o.c
	own, _ := proc.RelativesOf(c.identity.PID)
	c.runner.mu.Lock()
	req := *c.req
	c.runner.mu.Unlock()
	req.Session.Token = token
	req.Spec = proc.Spec{Argv: req.Spec.Argv[:1], Dir: "/", UID: req.Spec.UID, GID: req.Spec.GID,
		Place: protocol.IdentityOf(c.identity.PID, &own), Session: req.Term != nil}
	t := c.io.Terminal()
	if t == nil {
		return &req, nil
	}
	modes, err := c.io.User.OwnModes()
	if err != nil {
		return nil, err
	}
	now, group := protocol.TermOf(modes), 0
	now.Rows, now.Cols, _ = pty.Size(t)
	group, _ = pty.ForegroundGroup(t)
	inBackground := group > 0 && group != int(own.Group)
	if req.TTY != nil {
		req.TTY = &api.TTY{Term: *now, Files: req.TTY.Files, Background: inBackground}
		return &req, nil
	}
	now.Controls = req.Term.Controls
	req.Term, req.Files, req.Spec.Background = now, req.Files&^protocol.Background, inBackground
	if inBackground {
		req.Files |= protocol.Background
	}
	return &req, nil
}

// stdinOf opens the read end of a process's stdin pipe. It returns nil if the process has closed it.
func stdinOf(p *image.Process) *os.File {
	for _, f := range p.Files {
		for fd := range f.Descriptors {
			if f.Kind == image.KindStream && f.Stream == 1 {
				pipe, _ := os.OpenFile(fmt.Sprintf("/proc/%d/fd/%d", p.PID(), fd), os.O_RDONLY|unix.O_NONBLOCK, 0)
				return pipe
			}
		}
	}
	return nil
}

// handOver finishes a command that has migrated, after its output is drained. It returns unread input to the caller
// and reports the new node.
func (c *command) handOver(h *handover) {
	keepLink := h.intermediateDone != nil || c.io.HeldOutputs() != 0 && c.io.Term == nil && c.canKeepLink.Load()
	report := func() {
		c.write(protocol.Frame(protocol.KindMigration, wire.Append(nil, h.event)...))
	}
	if sent := c.journal.State().Handover.Event; sent != 0 { // by the previous rexecd
		keepLink, report = sent&eventKeepLink != 0, func() {}
	}
	if !keepLink {
		c.io.EndTTY()
	}
	if h.stdin != nil {
		c.io.ReturnInput(h.stdin)
	}
	if _ = h.stdin.Close(); !keepLink {
		c.io.CloseStreams() // the process may return at once and need its session's terminal
		report()
		close(c.exited)
		return // without a deadline: the caller may need the event again after a hang; see resultTimeout
	}
	h.event.Type |= eventKeepLink
	report()
	if close(c.exited); h.intermediateDone != nil && !c.await(h.intermediateDone) {
		c.runner.intermediates.exitedAtHome(c.identity.PID)
		return
	}
	c.journal.Update(func(s *persist.State) { s.Handover.Reports = false })
	c.io.EndTTY()
	c.awaitOutputs()
}
