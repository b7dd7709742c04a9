package rexec

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/standin"
	"ssi/vproc/trampoline"
)

// command is one command that runs here, for a caller at the other end of conn.
type command struct {
	failState
	runner *commandRunner
	from   id.Node // the caller's node; 0: this one
	conn   link
	first  *corkedConn // may be nil
	req    *protocol.Request
	io     *stdio.CommandIO
	p      *process

	trampoline trampoline.Trampoline // none if it has a session leader or has migrated here

	locks    reservations
	journal  *persist.Journal // nil if the next rexecd cannot resume the command; set under handlers.mu
	startBox *keeper.Box      // see storedStart; nil once the command has started
	recheck  <-chan time.Time // when to call recoverStop; nil unless the command was recovered

	identity     proc.Place     // the identity taken over from the surrogate, or zero
	committed    chan bool      // if it migrated here: whether the source committed; capacity 1
	family       standin.Family // if it migrated here: its relatives
	homeShutdown bool           // the process must outlive its home node; owned by read

	// State for migrating away; see migration_out.go.
	serving     atomic.Bool              // serve has finished its setup
	canKeepLink atomic.Bool              // the caller supports eventKeepLink
	migrating   atomic.Bool              // an attempt is in progress
	resumed     atomic.Bool              // the caller has resumed the session at least once
	attempts    atomic.Uint32            // number of attempts announced to the caller
	announceMu  sync.Mutex               // held from announcing an attempt until announcing its end
	acks        chan []byte              // the latest KindMigrationAck; capacity 1
	migrated    atomic.Pointer[handover] // set by the commit

	signals      signalQueue   // signals that the kernel had no room for
	stops        atomic.Uint32 // number of the last stop, if there is no terminal; 0: none yet
	running      atomic.Bool   // the command has continued since that stop
	lastContinue atomic.Uint32 // number of the last KindContinue
	callerKilled bool          // the command was killed with its caller; owned by read
	// the caller is in the background of the separate controlling terminal; owned by read
	background bool

	attachMu sync.Mutex // held while attaching a new connection to conn

	wmu    sync.Mutex
	broken bool // a write failed, so the stream is unusable

	linked      context.Context // canceled by unlink when the link has ended
	unlink      context.CancelFunc
	done        <-chan struct{} // linked.Done()
	exitSent    atomic.Bool     // set just before the exit or a failed start is reported
	exited      chan struct{}   // closed when the exit or migration has been reported
	others      sync.WaitGroup  // all goroutines except the handler and the outputs
	leader      chan struct{}   // closed when the session leader is gone; at once without one
	execFailure *proc.Failure   // reported by the session leader; valid once leader is closed
}

// start creates the process.
func (c *command) start(ctx context.Context) *Failure {
	spec := c.req.Spec
	spec.Env = setEnv(spec.Env, "SSI_NODE", c.runner.c.Node.String())
	if _, err := os.Stat(api.RootMark); err == nil {
		// PID 1 has a different root, which systemctl(1) mistakes for a chroot.
		spec.Env = setEnv(spec.Env, "SYSTEMD_IGNORE_CHROOT", "1")
	}
	if err := c.io.Open(); err != nil {
		return protocol.Failf(errno.Other, c.runner.c.Node, "%s: %w", c.req.Name(), err)
	}
	pid, pidfd, err := c.spawn(ctx, &spec)
	c.io.CloseChild()
	if err != nil {
		c.io.Close()
		return c.runner.spawnFailure(ctx, c.req.Name(), err)
	}
	c.killIfFenced(pidfd)
	c.dropStart()
	c.recordLink()
	c.p = newProcess(pid, pidfd)
	c.p.guest, c.p.session = c.from != 0, c.runner.sessions.digest(c)
	if c.identity.PID != 0 {
		c.p.group = c.identity.Group
		c.write(protocol.Frame(protocol.KindPlaced))
	}
	c.first.uncork()
	c.runner.procs.attach(c.p)
	return nil
}

// serve copies data until the command has exited and its outputs are closed, or the caller is gone.
func (c *command) serve() {
	if c.journal == nil {
		c.startJournal()
	}
	c.keepLocks()
	c.io.Start(&c.others, c.p.pid)
	if c.io.Pipes[0] != 0 && len(c.family.Children) > 0 {
		c.others.Go(func() { c.io.AwaitDemand(c.linked, c.p.pid) })
	}
	if c.io.Control != nil {
		c.others.Go(c.listenLeader)
	} else {
		close(c.leader)
	}
	if len(c.signals.list) > 0 { // from the previous rexecd
		c.others.Go(c.retrySignals)
	}
	c.others.Go(c.watch)
	c.serving.Store(true)
	c.read()
	c.journal.Drop()
	c.unlink()
	_ = c.conn.Close()
	c.io.Stdin.Close()
	if c.callerKilled || c.exitSent.Load() || c.migrated.Load() != nil || c.orphaned() {
		defer func() { _ = c.p.pidfd.Close() }() // other goroutines may still use it
	} else {
		c.p.alone = c.identity.PID != 0 && !poll.Closed(c.failed)
		c.runner.procs.hangups.add(c.p)
	}
	c.io.Close() // after queuing the hangup, because closing the terminal causes another
	c.io.Wait()
	c.others.Wait()
	c.attachMu.Lock() // attaching reads the journal
	defer c.attachMu.Unlock()
	c.journal.Close()
	_ = c.trampoline.File.Close()
}

// read handles incoming frames until the link ends.
func (c *command) read() {
	if f := c.journal.Unhandled(); f != nil && !c.handle(protocol.Kind(f[0]), f[protocol.HeadSize:]) {
		return
	}
	for {
		c.journal.Update((*persist.State).Handled)
		if k, data, err := c.conn.next(); err != nil || !c.handle(k, data) {
			return
		}
	}
}

// handle handles a frame, and reports whether the link stays open.
func (c *command) handle(k protocol.Kind, data []byte) bool {
	switch {
	case k == protocol.KindStdin:
		if !c.io.Stdin.Put(data) {
			c.runner.log.Warn("caller exceeded its input window; closing the link", "op", "rexec", "peer", c.from)
			return false
		}
	case k == protocol.KindStdinEOF:
		c.io.Stdin.End()
	case k == protocol.KindTTYKeys && len(data) == 1 && c.io.TTY != nil:
		c.io.TTY.SetPending(data[0] != 0)
	case k == protocol.KindLocks && len(data) > 1:
		c.locks.update(data)
	case k == protocol.KindTTYInput && c.io.TTY != nil:
		c.journal.Type(c.io.TTY.Master, data)
	case k == protocol.KindTTYBackground && len(data) == 1 && c.io.TTY != nil && c.identity.PID != 0:
		c.setBackground(data[0] != 0)
	case k == protocol.KindTTYBackground && len(data) == 1 && c.io.TTY != nil && c.io.Control != nil:
		c.background = data[0] != 0
		c.continueProcess(proc.NoSignal, 0)
	case k == protocol.KindWindow && len(data) == 4 && c.io.Terminal() != nil:
		_ = pty.SetSize(c.io.Terminal(), binary.BigEndian.Uint16(data), binary.BigEndian.Uint16(data[2:]))
	case k == protocol.KindMigrationAck && len(data) == 1:
		c.canKeepLink.Store(true)
	case k == protocol.KindMigrationAck && len(data) == 2:
		select {
		case <-c.acks:
		default:
		}
		c.acks <- bytes.Clone(data)
	case k == protocol.KindBrokenPipe && len(data) == 2 && c.io.Term == nil:
		c.io.CloseOutput(protocol.Kind(data[0]))
	case k == protocol.KindSignal && len(data) == 1 && data[0] > 0 && data[0] <= 64:
		c.signal(unix.Signal(data[0]))
	case k == protocol.KindInfo:
		if info, ok := protocol.DecodeInfo(data); ok {
			c.deliverSignal(info)
		}
	case k == protocol.KindContinue && len(data) == 2:
		c.lastContinue.Store(uint32(data[1]))
		c.continueProcess(data[0], data[1])
	case k == protocol.KindGone && len(data) == 4 && c.identity.PID != 0:
		c.runner.intermediates.exitedAtHome(int32(binary.BigEndian.Uint32(data)))
	case k == protocol.KindChild && c.identity.PID != 0:
		if ev, ok := decodeChild(data); ok {
			c.runner.mirrors.apply(c.identity.PID, ev)
		}
	case k == protocol.KindHomeShutdown && c.committed != nil:
		c.homeShutdown = true
		return false
	case k == protocol.KindKilled && c.identity.PID != 0:
		c.callerKilled = true
		c.killWithCaller()
	}
	return true
}

// signal sends the signal in the current frame to the command's process group.
func (c *command) signal(sig unix.Signal) {
	if once := c.journal.ForFrame(); c.io.Control != nil {
		_, _ = once.Write(c.io.Control.(syscall.Conn), []byte{proc.MsgSignal, byte(sig)})
	} else {
		c.p.signalOnce(once, sig)
	}
}

// continueProcess continues the command; see proc.MsgContinue.
func (c *command) continueProcess(flags, number byte) {
	late := number != 0 && (uint32(number) != c.stops.Load() || c.running.Load()) // already continued
	once := c.journal.ForFrame()
	switch {
	case c.io.Control != nil && c.io.TTY != nil:
		if c.background {
			flags |= proc.InBackground
		}
		if !late {
			_, _ = once.Write(c.io.Control.(syscall.Conn), []byte{proc.MsgContinue, flags, 0})
		}
	case c.io.Control != nil:
		_, _ = once.Write(c.io.Control.(syscall.Conn), []byte{proc.MsgContinue, flags, number})
	case c.io.Term != nil: // a placed command has no session leader
		c.setBackground(flags&proc.InBackground != 0)
		if flags&proc.NoSignal == 0 {
			c.p.signalOnce(once, unix.SIGCONT)
		}
	case flags&proc.NoSignal != 0 || late:
	default:
		c.p.signalOnce(once, unix.SIGCONT)
	}
}

// listenLeader handles the session leader's messages.
func (c *command) listenLeader() {
	defer close(c.leader)
	buf := make([]byte, 1+proc.MaxMessage)
	for {
		n, err := c.io.PeekControl(buf) // the message stays for the next rexecd until it is handled
		if err != nil || n == 0 {
			return
		}
		switch m := buf[:n]; {
		case m[0] == proc.MsgStopped && n == 3:
			c.reportStop(m[1], m[2])
		case m[0] == proc.MsgContinued && n == 1:
			c.reportContinue()
		case m[0] == proc.MsgFailed:
			c.execFailure = proc.DecodeFailure(bytes.Clone(m[1:]))
		}
		_, _ = c.io.Control.Read(buf) // the next call reports an error
	}
}

// watch waits for the command to exit, migrate or fail, and reports that to the caller.
func (c *command) watch() {
	ws, ok := c.awaitExit()
	if !ok {
		return
	}
	if !c.await(c.io.DrainOutputs(c.migrated.Load() != nil)) || !c.await(c.leader) {
		return
	}
	if h := c.migrated.Load(); h != nil {
		c.handOver(h)
		return
	}
	if links := c.runner.c.Links; links != nil && c.committed != nil {
		links.AwaitWrites(c.linked, c.req.Spec.UID)
	}
	c.io.EndTTY()
	c.first.cork()
	if !c.exitSent.Load() { // by the previous rexecd
		c.sendExit(ws)
	}
	close(c.exited)
	c.awaitOutputs()
}

func (c *command) sendExit(ws unix.WaitStatus) {
	c.io.FinishInput()
	if held := c.io.HeldOutputs(); held != 0 { // before the held outputs resume
		c.write(protocol.Frame(protocol.KindClosed, held))
	}
	c.exitSent.Store(true) // first, so that a caller that then closes does not count as lost
	if f := cmp.Or(c.execFailure, c.trampoline.Failure(&c.req.Spec)); f != nil {
		c.write(c.runner.spawnFailure(context.Background(), c.req.Name(), f).Frame())
	} else {
		c.write(protocol.Frame(protocol.KindUsage, wire.Append(nil, c.p.used)...))
		c.write(protocol.ExitFrame(ws))
	}
}

// resultTimeout is how long a caller that cannot reconnect may take to read a command's result. Other callers have no
// limit, because they may need the result again after a hang or an outage. probeCallers notices their exit.
const resultTimeout = 20 * time.Second

// awaitOutputs sends KindClosed when all outputs are closed.
func (c *command) awaitOutputs() {
	closed := poll.Closed(c.io.OutputsClosed())
	if !closed {
		c.first.uncork()
	}
	if closed || c.await(c.io.OutputsClosed()) { // processes may hold a terminal until the caller closes
		c.write(protocol.Frame(protocol.KindClosed))
		c.first.uncork()
		if _, resumable := c.conn.(resumableLink); !resumable {
			_ = c.conn.SetReadDeadline(time.Now().Add(resultTimeout))
		}
	}
}

// awaitExit waits for the process to exit, and reports stops and continuations meanwhile.
func (c *command) awaitExit() (unix.WaitStatus, bool) {
	for was := c.journal.State().Job.Stopped; ; {
		select {
		case ws := <-c.p.events:
			c.recheck = nil
			if ws.Exited() || ws.Signaled() {
				if c.p.statusLost && c.migrated.Load() == nil {
					c.fail(protocol.Failf(errno.Unavailable, c.runner.c.Node,
						"%s has ended, but its exit status was lost", c.req.Name()))
					continue
				}
				c.journal.Update(func(s *persist.State) { s.Exited, s.Status, s.Used = true, ws, c.p.used })
				c.locks.release()
				c.runner.cleanUpIPC(c.p.pid)
				return ws, true
			}
			switch {
			case c.io.Control != nil: // the session leader reports these
			case ws.Stopped():
				if was && (c.io.Term == nil || isTTYStop(ws.StopSignal())) { // it ran too briefly for wait(2)
					c.reportContinue()
				}
				c.reportStop(byte(ws.StopSignal()), byte(c.lastContinue.Load()))
			case ws.Continued():
				c.reportContinue()
			}
			was = ws.Stopped()
		case <-c.recheck:
			was = c.recoverStop(was)
		case <-c.failed:
			c.sendFailure()
			return 0, false
		case <-c.done:
			return 0, false
		}
	}
}

// reportStop tells the caller of a stop; last is the number of the last KindContinue before it.
func (c *command) reportStop(signal, last byte) {
	if c.io.Term == nil {
		number := c.stops.Load()%255 + 1
		c.stops.Store(number)
		c.running.Store(false)
		last = byte(number)
	}
	c.write(protocol.Frame(protocol.KindStopped, signal, last))
}

func (c *command) reportContinue() {
	c.running.Store(true)
	c.write(protocol.Frame(protocol.KindContinued))
}

// await waits until reached is closed. It returns false if the command fails or the caller is gone first.
func (c *command) await(reached <-chan struct{}) bool {
	select {
	case <-reached:
		return true
	case <-c.failed:
		c.sendFailure()
	case <-c.done:
	}
	return false
}

// sendFailure sends the command's failure to the caller and closes the link.
func (c *command) sendFailure() {
	_ = c.conn.SetWriteDeadline(time.Now().Add(protocol.GraceTimeout)) // also applies to a blocked write
	c.write(c.failure.Frame())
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
		c.broken = true // the frame is incomplete; make read end the link
		_ = c.conn.SetReadDeadline(time.Unix(1, 0))
	}
}

// awaitClose waits for the caller to close first, so that no unread data is discarded.
func (c *command) awaitClose() {
	_ = c.conn.SetReadDeadline(time.Now().Add(protocol.GraceTimeout))
	for {
		if _, _, err := c.conn.next(); err != nil {
			return
		}
	}
}

// setEnv returns env with the one variable changed or added.
func setEnv(env []string, name, value string) []string {
	others := slices.DeleteFunc(slices.Clone(env), func(v string) bool { return strings.HasPrefix(v, name+"=") })
	return append(others, name+"="+value)
}
