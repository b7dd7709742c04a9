package rexec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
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
	"ssi/vproc/socket"
)

// quietTime is how long a caller may take to pass on all that its command has written.
const quietTime = 2 * time.Second

// onward is the way from a node where a process is a command. Its commit is its end there, or its remnant.
type onward struct {
	*departure
	c     *command
	stays chan<- bool // see quiet; nil: its caller has not been told
}

// handing is where a command has gone.
type handing struct {
	news    moveNews
	stdin   *os.File        // the end of that pipe that the process had; may be nil
	remnant <-chan struct{} // closed when that is over; nil: no children have stayed
}

func (d *Daemon) onward(m *departure) (way, error) {
	var c *command // it is served a moment after it has begun to run
	if !soon(d.ctx, failTime, func() bool { c = d.placed(int32(m.PID)); return c != nil }) {
		return nil, errors.New("nobody stands for it any more on the node where it was made")
	}
	return &onward{departure: m, c: c}, nil
}

func (m *onward) describe(set *image.Set) (req *request, err error) {
	m.c.leaving.Store(true)
	if m.stays, err = m.c.quiet(m.goesHome()); err != nil {
		return nil, err
	}
	if err := m.take(set, m.c.streams()); err != nil {
		return nil, err
	}
	if err := m.checkChildren(set); err != nil {
		return nil, err
	}
	return m.c.next(m.Token)
}

// checkChildren fails if those that are not in a set cannot do without it.
func (m *onward) checkChildren(set *image.Set) error {
	c := m.c
	input := []string{fmt.Sprintf("pipe:[%d]", c.f.pipes[0])}
	if c.f.user != nil {
		input = append(input, c.f.user.name)
	}
	for _, child := range m.snapshot.Children {
		reads := func(file string) bool { return (&demand{file: file}).process(fmt.Sprint(child.Pid)) }
		switch here := slices.Contains(c.s.dependants(c.place.PID), child.Pid); {
		case here && !c.branches.Load():
			return fmt.Errorf("its child %d runs on the same node, and its caller on node %d could not tell of it; %w",
				child.Pid, c.from, socket.ErrBusy)
		case child.Status != nil || set.Has(int(child.Pid)):
		case here && slices.ContainsFunc(input, reads):
			return fmt.Errorf("its child %d reads its input; migrate -t takes both, or %w", child.Pid, socket.ErrBusy)
		case m.goesHome() && hasTerminal(m.snapshot.Process) && id.PID(child.Pid).Home() != m.To:
			return fmt.Errorf("at home its terminal could not signal its child %d; migrate -t takes both, or %w",
				child.Pid, socket.ErrBusy)
		}
	}
	return nil
}

func (m *onward) commit(with party) error {
	c, d, pid := m.c, m.c.s, m.c.place.PID
	if !c.p.alive() || closed(c.done) || unix.PtraceInterrupt(m.p.PID) != nil {
		return errors.New("it was ended meanwhile")
	}
	h := &handing{news: moveNews{What: moveDone, Node: m.To, Token: m.Token}, stdin: stdinOf(m.snapshot.Process)}
	if m.goesHome() {
		h.news.What = moveHome
	}
	// The copy takes these for alive. If they have ended since, only a remnant can tell it.
	tells := c.branches.Load() && (len(d.dependants(pid)) > 0 ||
		slices.ContainsFunc(m.snapshot.Children, func(child *image.Child) bool {
			return child.Status == nil && d.isHome(child.Pid) && !with.has(child.Pid)
		}))
	if !tells && !d.needsRemnant(pid, with.has) {
		c.moved.Store(h) // from now on its end is no end
		m.p.End()
		return nil
	}
	var teller *command
	if tells {
		teller = c
	}
	err := d.retire(m.p, teller, m.Token, func(r *remnant) {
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

func (m *onward) goOn() error {
	err := m.write(moveGo)
	for _, raw := range m.later {
		if info := sys.DecodeSiginfo(raw); !ofTimer(&info) {
			_, _ = m.stream.Write(infoFrame(&info))
		}
	}
	return err
}

func (m *onward) end(left bool) {
	if m.c.leaving.Store(left); m.stays != nil {
		m.stays <- !left
	}
}

// placed is the command that runs in the place of a caller, or nil.
func (d *Daemon) placed(pid int32) *command {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range d.bonds {
		if c.serving.Load() && c.place.PID == pid && d.running[pid] == c.p && !closed(c.done) {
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
	if !soon(c.s.ctx, quietTime, func() bool { return !waits(c.f.out) && !waits(c.f.err) && !waits(c.f.terminal()) }) {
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
				return stays, c.checkInput(home, answer[1])
			}
		case <-late.C:
			return stays, fmt.Errorf(unheard, c.from)
		}
	}
}

// flush waits until the caller of a process, if it is a command, has passed on all that it has written.
func (d *Daemon) flush(pid int32) error {
	c := d.placed(pid)
	if c == nil {
		return nil
	}
	stays, err := c.quiet(false)
	stays <- true
	return err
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
func (c *command) checkInput(home bool, input byte) error {
	_, ended := c.in.left()
	if home &&
		(input == inputLost || input == inputIdle && c.f.term == nil && !c.req.exact && (ended || waits(c.f.in))) {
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

// next is the command that this one is going to be on another node.
func (c *command) next(token [tokenSize]byte) (*request, error) {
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
	branch := h.remnant != nil || c.held.Load() != 0 && c.f.term == nil && c.branches.Load()
	if !branch {
		c.endTTY()
	}
	if h.stdin != nil && c.stopFeed() {
		_ = c.f.in.Close()
		unread, _ := io.ReadAll(h.stdin) // it has no writer any more
		c.write(frame(kindCredit, binary.BigEndian.AppendUint64(nil, c.fed.given-uint64(len(unread)))...))
		queued, ended := c.in.left()
		for part := range slices.Chunk(slices.Concat(unread, c.fed.rest, queued), maxData) {
			c.write(frame(kindStdin, part...))
		}
		if ended {
			c.write(frame(kindStdinEOF))
		}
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
		c.s.gone(c.place.PID)
		return
	}
	c.endTTY()
	c.awaitOutputs()
}
