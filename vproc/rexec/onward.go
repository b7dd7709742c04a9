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
	"ssi/vproc/socket"
)

// quietTime is how long a caller may take to pass on all that its command has written.
const quietTime = 2 * time.Second

// onward is the way from a node where a process is a command. Its commit is its end there, or its remnant.
type onward struct {
	*departure
	c Outgoing
}

// handing is where a command has gone.
type handing struct {
	news    moveNews
	stdin   *os.File        // the end of that pipe that the process had; may be nil
	remnant <-chan struct{} // closed when that is over; nil: no children have stayed
}

func (d *Engine) onward(m *departure) (way, error) {
	var c Outgoing // it is served a moment after it has begun to run
	if !soon(d.ctx, failTime, func() bool { c = d.c.Host.Outgoing(int32(m.PID)); return c != nil }) {
		return nil, errors.New("nobody stands for it any more on the node where it was made")
	}
	return &onward{departure: m, c: c}, nil
}

func (m *onward) describe(set *image.Set) (*request, error) {
	streams, err := m.c.Pause(m.goesHome())
	if err != nil {
		return nil, err
	}
	if err := m.take(set, streams); err != nil {
		return nil, err
	}
	if err := m.c.CheckChildren(m.snapshot.Process, set, m.To); err != nil {
		return nil, err
	}
	return m.c.Request(m.Token)
}

func (m *outgoing) CheckChildren(dump *image.Process, set *image.Set, to id.Node) error {
	c, goesHome := m.c, to == id.PID(m.c.place.PID).Home()
	for _, child := range dump.Children {
		switch here := slices.Contains(c.s.intermediates.dependants(c.place.PID), child.Pid); {
		case here && !c.branches.Load():
			return fmt.Errorf("its child %d runs on the same node, and its caller on node %d could not tell of it; %w",
				child.Pid, c.from, socket.ErrBusy)
		case child.Status != nil || set.Has(int(child.Pid)):
		case here && c.f.isReader(child.Pid):
			return fmt.Errorf("its child %d reads its input; migrate -t takes both, or %w", child.Pid, socket.ErrBusy)
		case goesHome && hasTerminal(dump) && id.PID(child.Pid).Home() != to:
			return fmt.Errorf("at home its terminal could not signal its child %d; migrate -t takes both, or %w",
				child.Pid, socket.ErrBusy)
		}
	}
	return nil
}

func (m *outgoing) Commit(p *inject.Process, dump *image.Process, to id.Node, token [tokenSize]byte,
	inGroup func(int32) bool) error {
	c, d, pid := m.c, m.c.s, m.c.place.PID
	if !c.p.alive() || closed(c.done) || unix.PtraceInterrupt(p.PID) != nil {
		return errors.New("it was ended meanwhile")
	}
	h := &handing{news: moveNews{What: moveDone, Node: to, Token: token}, stdin: stdinOf(dump)}
	if to == id.PID(pid).Home() {
		h.news.What = moveHome
	}
	// The copy takes these for alive. If they have ended since, only a remnant can tell it.
	tells := c.branches.Load() && (len(d.intermediates.dependants(pid)) > 0 ||
		slices.ContainsFunc(dump.Children, func(child *image.Child) bool {
			return child.Status == nil && d.isHome(child.Pid) && !inGroup(child.Pid)
		}))
	if !tells && !d.intermediates.needsRemnant(pid, inGroup) {
		c.moved.Store(h) // from now on its end is no end
		p.End()
		return nil
	}
	var teller *command
	if tells {
		teller = c
	}
	err := d.intermediates.retire(p, teller, token, func(r *remnant) {
		if teller != nil {
			h.remnant = r.over
		}
		c.moved.Store(h)
	})
	if err != nil {
		_ = h.stdin.Close()
	}
	return err
}

func (m *onward) commit(with party) error {
	return m.c.Commit(m.p, m.snapshot.Process, m.To, m.Token, with.has)
}

func (m *onward) goOn() error {
	err := m.write(moveGo)
	for _, raw := range m.later {
		if info := sys.DecodeSiginfo(raw); !ofTimer(&info) {
			_, _ = m.stream.Write(infoFrame(&info))
		}
	}
	return err
}

func (m *onward) end(committed bool) { m.c.End(committed) }

func (m *outgoing) End(committed bool) {
	if m.c.leaving.Store(committed); m.stays != nil {
		m.stays <- !committed
	}
}

// placed is the command that runs in the place of a caller, or nil.
func (d *sessionTable) placed(pid int32) *command {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range d.bonds {
		if c.serving.Load() && c.place.PID == pid && d.procs.running[pid] == c.p && !closed(c.done) {
			return c
		}
	}
	return nil
}

// quiet waits until the caller has all that the command has written, and sends nothing more. In the end it must be
// told by stay whether the command does.
func (c *command) quiet(home bool) (stay chan<- bool, err error) {
	stays, try := make(chan bool, 1), uint8(c.tries.Add(1))
	late := time.NewTimer(quietTime)
	defer late.Stop()
	const unheard = "what it has written is not being read, or its caller on node %d is of an older ssi"
	if !soon(c.s.ctx, quietTime, c.f.flushed) {
		return stays, fmt.Errorf(unheard, c.from)
	}
	c.s.tasks.Go(func() { // who writes may have to wait
		c.telling.Lock()
		defer c.telling.Unlock()
		c.write(frame(kindMoveNews, wire.Append(nil, moveNews{What: moveBegins, Try: try})...))
		if <-stays {
			c.write(frame(kindMoveNews, wire.Append(nil, moveNews{What: moveStays})...))
		}
	})
	for {
		select {
		case answer := <-c.answers:
			if answer[0] == try {
				return stays, c.f.checkInput(home, answer[1])
			}
		case <-late.C:
			return stays, fmt.Errorf(unheard, c.from)
		}
	}
}

// flush waits until the caller of a process, if it is a command, has passed on all that it has written.
func (d *Engine) flush(pid int32) error {
	c := d.c.Host.Outgoing(pid)
	if c == nil {
		return nil
	}
	return c.Flush()
}

// waits reports whether there are bytes in a file, which may be nil.
func waits(f *os.File) bool {
	n := 0
	if f != nil {
		_ = sys.Control(f, func(fd int) (err error) { n, err = unix.IoctlGetInt(fd, unix.TIOCINQ); return err })
	}
	return n > 0
}

// checkInput fails if a move would lose some; input is what the caller has said.
func (c *commandIO) checkInput(home bool, input byte) error {
	_, ended := c.stdin.left()
	if home &&
		(input == inputLost || input == inputIdle && c.term == nil && !c.req.exact && (ended || waits(c.in))) {
		return errors.New("input that it has not read is under way, and cannot be put back at home")
	}
	return nil
}

// streams is what the process has of the standard streams of its caller.
func (c *command) streams() *image.Streams {
	s := &image.Streams{Pipes: c.f.pipes, Shared: c.branches.Load()}
	if t := c.req.tty; t != nil {
		if s.TerminalAt = bits.TrailingZeros8(t.Files); t.Files == 0 {
			s.TerminalAt = -1
		}
	}
	if t := c.f.terminal(); t != nil {
		_ = sys.Control(t, func(fd int) (err error) {
			s.Terminal, err = unix.IoctlGetUint32(fd, unix.TIOCGDEV)
			return err
		})
	}
	return s
}

func (m *outgoing) Request(token [tokenSize]byte) (*request, error) {
	c := m.c
	own, _ := proc.RelativesOf(c.place.PID)
	c.s.mu.Lock()
	req := *c.req
	c.s.mu.Unlock()
	req.bond.Token = token
	req.spec = proc.Spec{Argv: req.spec.Argv[:1], Dir: "/", UID: req.spec.UID, GID: req.spec.GID,
		Place: placeOf(c.place.PID, &own), Session: req.term != nil}
	t := c.f.terminal()
	if t == nil {
		return &req, nil
	}
	modes, err := c.f.user.ownModes()
	if err != nil {
		return nil, err
	}
	now, group := termOf(modes), 0
	now.Rows, now.Cols, _ = pty.Size(t)
	group, _ = pty.ForegroundGroup(t)
	behind := group > 0 && group != int(own.Group)
	if req.tty != nil {
		req.tty = &api.TTY{Term: *now, Files: req.tty.Files, Background: behind}
		return &req, nil
	}
	now.Controls = req.term.Controls
	req.term, req.files, req.spec.Background = now, req.files&^background, behind
	if behind {
		req.files |= background
	}
	return &req, nil
}

// stdinOf opens the pipe from which a process reads what its caller sends; nil: it has closed that.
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

// handOver is the end of a command that has moved on, after its output: the caller gets the input back that it has not
// read, and hears where it is.
func (c *command) handOver(h *handing) {
	branch := h.remnant != nil || c.f.heldOutputs() != 0 && c.f.term == nil && c.branches.Load()
	if !branch {
		c.f.endTTY()
	}
	if h.stdin != nil {
		c.f.returnInput(h.stdin)
	}
	if _ = h.stdin.Close(); !branch {
		c.f.close() // it may come back at once, and needs the terminal of its session then
		c.write(frame(kindMoveNews, wire.Append(nil, h.news)...))
		close(c.exited)
		_ = c.conn.SetReadDeadline(time.Now().Add(closeTime))
		return
	}
	h.news.What |= moveBranch
	c.write(frame(kindMoveNews, wire.Append(nil, h.news)...))
	if close(c.exited); h.remnant != nil && !c.await(h.remnant) {
		c.s.intermediates.gone(c.place.PID)
		return
	}
	c.f.endTTY()
	c.awaitOutputs()
}
