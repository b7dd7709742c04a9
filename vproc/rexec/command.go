package rexec

import (
	"bytes"
	"context"
	"encoding/binary"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/wire"
	"ssi/vproc/standin"
)

const (
	failTime  = time.Second      // for a last message to a caller who may not read
	closeTime = 10 * time.Second // for the caller to close after the last frame
)

// command is one command that runs here, for a caller at the other end of conn.
type command struct {
	reason
	s    *commandRunner
	from id.Node // the caller's node; 0: this one
	conn link
	req  *request
	f    *commandIO
	p    *process

	locks reservations

	place  proc.Place     // of its surrogate, which it has; or none
	left   chan bool      // of a process that moves here: whether it has left its node; of capacity 1
	family standin.Family // of such a process
	parted bool           // its home ends, and it is to live on; of the goroutine of read

	// For its move to the next node: see onward.go.
	serving  atomic.Bool             // all that serve sets up is there
	branches atomic.Bool             // its caller can keep the link after one
	leaving  atomic.Bool             // one is being tried
	resumed  atomic.Bool             // its caller has connected since it began
	tries    atomic.Uint32           // how often the caller was told of one
	telling  sync.Mutex              // held from then until its end is told
	answers  chan []byte             // what that said last; of capacity 1
	moved    atomic.Pointer[handing] // nil: it has not

	late  signalQueue   // signals that the kernel had no room for
	stops atomic.Uint32 // number of the last stop, if there is no terminal; 0: none yet
	going atomic.Bool   // it was continued since then
	told  atomic.Uint32 // number of the last kindContinue
	gone  bool          // the caller was killed, and the command is; of the goroutine of read
	// the caller is in the background of its terminal, which the command has beside its files; of the goroutine of
	// read
	behind bool

	joining sync.Mutex // held while conn gets another connection

	wmu    sync.Mutex
	broken bool // a write failed: the stream is of no more use

	linked  context.Context // canceled by unlink when the link has ended
	unlink  context.CancelFunc
	done    <-chan struct{} // linked.Done()
	over    atomic.Bool     // the end is being told
	exited  chan struct{}   // closed when the end or a move has been told
	others  sync.WaitGroup  // the goroutines besides the handler's and outputs
	leader  chan struct{}   // closed when the session leader is gone; at once without one
	refused *proc.Failure   // of the session leader; read after leader is closed
}

// start creates the process.
func (c *command) start(ctx context.Context) *Failure {
	spec := c.req.spec
	spec.Env = setEnv(spec.Env, "SSI_NODE", c.s.c.Node.String())
	if _, err := os.Stat(api.RootMark); err == nil {
		// process 1 has another root, which systemctl(1) takes for a chroot
		spec.Env = setEnv(spec.Env, "SYSTEMD_IGNORE_CHROOT", "1")
	}
	if err := c.f.openFiles(); err != nil {
		return lost(errno.Other, c.s.c.Node, "%s: %w", c.req.name(), err)
	}
	ctx, cancel := context.WithTimeout(ctx, spawnTime)
	defer cancel()
	pid, pidfd, err := c.spawn(ctx, &spec)
	c.f.closeChild()
	if err != nil {
		c.f.close()
		return c.s.notStarted(ctx, c.req.name(), err)
	}
	c.p = newProcess(pid, pidfd)
	c.p.guest = c.from != 0
	if c.place.PID != 0 {
		c.p.group = c.place.Group
		c.write(frame(kindPlaced))
	}
	c.s.procs.attach(c.p)
	return nil
}

// serve moves data until the command and its outputs, or the caller, ended.
func (c *command) serve() {
	c.f.start(&c.others, c.p.pid)
	if c.f.pipes[0] != 0 && len(c.family.Children) > 0 {
		c.others.Go(func() { c.f.awaitDemand(c.linked, c.p.pid) })
	}
	if c.f.control != nil {
		c.others.Go(c.listenLeader)
	} else {
		close(c.leader)
	}
	c.others.Go(c.watch)
	c.serving.Store(true)
	c.read()
	c.unlink()
	_ = c.conn.Close()
	c.f.stdin.close()
	if c.gone || c.over.Load() || c.moved.Load() != nil || c.orphaned() {
		defer func() { _ = c.p.pidfd.Close() }() // the others may use it
	} else {
		c.s.procs.hang.add(c.p)
	}
	c.f.close() // after the hang-up is on its way; the terminal's own follows
	c.f.wait()
	c.others.Wait()
}

// read takes frames from the caller until the connection ends.
func (c *command) read() {
	for {
		k, data, err := c.conn.next()
		if err != nil {
			return
		}
		switch {
		case k == kindStdin:
			if !c.f.stdin.put(data) {
				c.s.log.Warn("caller sends more input than it may", "op", "rexec", "peer", c.from)
				return
			}
		case k == kindStdinEOF:
			c.f.stdin.end()
		case k == kindTTYKeys && len(data) == 1 && c.f.tty != nil:
			c.f.tty.pending(data[0] != 0)
		case k == kindLocks && len(data) > 1:
			c.reserveLocks(data)
		case k == kindTTYInput && c.f.tty != nil:
			_, _ = c.f.tty.master.Write(data)
		case k == kindTTYPlace && len(data) == 1 && c.f.tty != nil && c.place.PID != 0:
			c.front(data[0] != 0)
		case k == kindTTYPlace && len(data) == 1 && c.f.tty != nil && c.f.control != nil:
			c.behind = data[0] != 0
			c.proceed(proc.NoSignal, 0)
		case k == kindWindow && len(data) == 4 && c.f.terminal() != nil:
			_ = pty.SetSize(c.f.terminal(), binary.BigEndian.Uint16(data), binary.BigEndian.Uint16(data[2:]))
		case k == kindMoveAnswer && len(data) == 1:
			c.branches.Store(true)
		case k == kindMoveAnswer && len(data) == 2:
			select {
			case <-c.answers:
			default:
			}
			c.answers <- bytes.Clone(data)
		case k == kindUnread && len(data) == 2 && c.f.term == nil:
			_ = map[kind]*os.File{kindStdout: c.f.out, kindStderr: c.f.err}[kind(data[0])].Close()
		case k == kindSignal && len(data) == 1 && data[0] > 0 && data[0] <= 64:
			c.signal(unix.Signal(data[0]))
		case k == kindInfo:
			if info, ok := decodeInfo(data); ok {
				c.inform(info)
			}
		case k == kindContinue && len(data) == 2:
			c.told.Store(uint32(data[1]))
			c.proceed(data[0], data[1])
		case k == kindGone && len(data) == 4 && c.place.PID != 0:
			c.s.intermediates.gone(int32(binary.BigEndian.Uint32(data)))
		case k == kindChild && c.place.PID != 0:
			if news, ok := decodeChild(data); ok {
				c.s.mirrors.mirror(c.place.PID, news)
			}
		case k == kindParted && c.left != nil:
			c.parted = true
			return
		case k == kindKilled && c.place.PID != 0:
			c.gone = true
			c.killed()
		}
	}
}

// signal sends sig to the command's process group.
func (c *command) signal(sig unix.Signal) {
	if c.f.control != nil {
		_, _ = c.f.control.Write([]byte{proc.MsgSignal, byte(sig)})
		return
	}
	c.p.signal(sig)
}

// proceed lets the command go on; see proc.MsgContinue.
func (c *command) proceed(flags, number byte) {
	late := number != 0 && (uint32(number) != c.stops.Load() || c.going.Load()) // somebody else was faster
	switch {
	case c.f.control != nil && c.f.tty != nil:
		if c.behind {
			flags |= proc.InBackground
		}
		if !late {
			_, _ = c.f.control.Write([]byte{proc.MsgContinue, flags, 0})
		}
	case c.f.control != nil:
		_, _ = c.f.control.Write([]byte{proc.MsgContinue, flags, number})
	case c.f.term != nil: // it is placed
		c.front(flags&proc.InBackground != 0)
		if flags&proc.NoSignal == 0 {
			c.p.signal(unix.SIGCONT)
		}
	case flags&proc.NoSignal != 0 || late:
	default:
		c.p.signal(unix.SIGCONT)
	}
}

// listenLeader takes the messages of the session leader.
func (c *command) listenLeader() {
	defer close(c.leader)
	buf := make([]byte, 1+proc.MaxMessage)
	for {
		n, err := c.f.control.Read(buf)
		if err != nil || n == 0 {
			return
		}
		switch m := buf[:n]; {
		case m[0] == proc.MsgStopped && n == 3:
			c.stopped(m[1], m[2])
		case m[0] == proc.MsgContinued && n == 1:
			c.continued()
		case m[0] == proc.MsgFailed:
			c.refused = proc.DecodeFailure(m[1:])
		}
	}
}

// watch waits for the end of the command and tells it, or for a reason to end it.
func (c *command) watch() {
	ws, ok := c.awaitExit()
	if !ok {
		return
	}
	if !c.await(c.f.drainOutputs(c.moved.Load() != nil)) || !c.await(c.leader) {
		return
	}
	if h := c.moved.Load(); h != nil {
		c.handOver(h)
		return
	}
	c.f.endTTY()
	c.f.settleInput()
	if held := c.f.heldOutputs(); held != 0 { // before the outputs go on
		c.write(frame(kindClosed, held))
	}
	c.over.Store(true) // before the caller can know and close: that is no loss then
	if c.refused != nil {
		c.write(c.s.notStarted(context.Background(), c.req.name(), c.refused).frame())
	} else {
		c.write(frame(kindUsed, wire.Append(nil, c.p.used)...))
		c.write(exitFrame(ws))
	}
	close(c.exited)
	c.awaitOutputs()
}

// awaitOutputs tells the caller when all are closed.
func (c *command) awaitOutputs() {
	if c.await(c.f.outputsClosed()) { // what keeps a terminal open has it until the caller closes
		c.write(frame(kindClosed))
		_ = c.conn.SetReadDeadline(time.Now().Add(closeTime))
	}
}

// awaitExit waits for the end of the process, and tells stops on the way.
func (c *command) awaitExit() (unix.WaitStatus, bool) {
	for was := false; ; {
		select {
		case ws := <-c.p.events:
			if ws.Exited() || ws.Signaled() {
				c.locks.release()
				c.s.withdrawCalls(c.p.pid)
				return ws, true
			}
			switch {
			case c.f.control != nil: // the leader tells
			case ws.Stopped():
				if was && byTerminal(ws.StopSignal()) { // it went on for so short a time that wait(2) does not tell
					c.continued()
				}
				c.stopped(byte(ws.StopSignal()), byte(c.told.Load()))
			case ws.Continued():
				c.continued()
			}
			was = ws.Stopped()
		case <-c.failed:
			c.giveUp()
			return 0, false
		case <-c.done:
			return 0, false
		}
	}
}

// stopped tells the caller of a stop; last is the number of the last kindContinue before it.
func (c *command) stopped(signal, last byte) {
	if c.f.term == nil {
		number := c.stops.Load()%255 + 1
		c.stops.Store(number)
		c.going.Store(false)
		last = byte(number)
	}
	c.write(frame(kindStopped, signal, last))
}

func (c *command) continued() {
	c.going.Store(true)
	c.write(frame(kindContinued))
}

// await waits until reached is closed, unless the command is to be ended or the
// caller is gone.
func (c *command) await(reached <-chan struct{}) bool {
	select {
	case <-reached:
		return true
	case <-c.failed:
		c.giveUp()
	case <-c.done:
	}
	return false
}

// giveUp tells the caller why its command is ended and closes the connection.
func (c *command) giveUp() {
	_ = c.conn.SetWriteDeadline(time.Now().Add(failTime)) // also for a write that is blocked now
	c.write(c.failure.frame())
	_ = c.conn.Close()
}

// write sends one frame.
func (c *command) write(b []byte) {
	c.wmu.Lock()
	defer c.wmu.Unlock()
	if c.broken {
		return
	}
	if _, err := c.conn.Write(b); err != nil {
		c.broken = true // the rest of the frame is missing; the reader ends it
		_ = c.conn.SetReadDeadline(time.Unix(1, 0))
	}
}

// lastWords waits until the caller has closed, so that closing here does not
// destroy what it has not read yet.
func (c *command) lastWords() {
	_ = c.conn.SetReadDeadline(time.Now().Add(failTime))
	for {
		if _, _, err := c.conn.next(); err != nil {
			return
		}
	}
}

// latch opens after n times done.
type latch struct {
	n    atomic.Int32
	open chan struct{}
}

func newLatch(n int) *latch {
	l := &latch{open: make(chan struct{})}
	l.n.Store(int32(n))
	if n == 0 {
		close(l.open)
	}
	return l
}

func (l *latch) done() {
	if l.n.Add(-1) == 0 {
		close(l.open)
	}
}
