package rexec

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// hostedCaller is a caller that rexecd runs for a surrogate, using the surrogate's standard streams.
type hostedCaller struct {
	*caller
	*journal
	host  *callerHost
	p     *surrogate.Process // valid once ready is closed; nil if the surrogate could not be held
	known [][]byte           // siginfo_t of pending signals that the migrated process already has
	kept  []int              // the descriptors that the surrogate keeps

	session protocol.Session // identifies the surrogate; it has no token

	unsent     []sys.Siginfo // the signals that the previous rexecd has left
	brokenPipe [3]time.Time  // when KindBrokenPipe was sent for each stream; owned by receive

	ownSignals atomic.Uint64 // mask of signals that rexecd sent and must not forward; see signalJob
	ready      chan struct{}
	exited     atomic.Bool   // the command has reported its exit
	returning  atomic.Bool   // the process is returning home
	held       chan bool     // whether rexecd could trace the surrogate; capacity 1
	ended      chan struct{} // closed when the caller has ended
	dead       chan struct{} // closed when the surrogate has ended, before its parent can know
	quiet      chan struct{} // closed when the caller no longer forwards the streams
}

// callerHost runs callers on behalf of this node's surrogates.
type callerHost struct {
	*daemonEnv
	procs      *processTable
	mirrors    *childMirrors
	forwarders *forwarderSet
	journals   *journalStore
	programs   *programStore
	pins       *pinTable

	byPID map[int32]*hostedCaller

	forwarded map[[protocol.TokenSize]byte]bool // see forwardedLinks; constant after startup
}

// start runs the caller for a new or recovered surrogate. conn may be nil.
func (ch *callerHost) start(j *journal, conn net.Conn) { <-ch.begin(j, nil, conn).ready }

// begin is like start, but does not wait until the caller is ready.
func (ch *callerHost) begin(j *journal, known [][]byte, conn net.Conn) *hostedCaller {
	h := &hostedCaller{journal: j, host: ch, known: known, ready: make(chan struct{}), ended: make(chan struct{}),
		dead: make(chan struct{}), quiet: make(chan struct{}), held: make(chan bool, 1),
		session: protocol.Session{Caller: j.PID, Inode: inodeOf(j.pidfd)}}
	ch.mu.Lock()
	ch.byPID[j.PID] = h
	ch.mu.Unlock()
	ch.tasks.Go(func() {
		sys.GrowStack()
		if err := h.serve(conn); errors.Is(err, surrogate.ErrRefused) {
			j.drop()
		} else if err != nil {
			ch.log.Error("cannot host a surrogate's caller; killing the surrogate",
				"op", "rexec", "pid", j.PID, "err", err)
			j.kill()
			j.drop()
		}
		ch.mu.Lock()
		defer ch.mu.Unlock()
		if close(h.ended); ch.byPID[j.PID] == h {
			delete(ch.byPID, j.PID)
		}
	})
	return h
}

// lookup returns the caller of a surrogate, or nil.
func (ch *callerHost) lookup(pid int32) *hostedCaller {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.byPID[pid]
}

func (h *hostedCaller) surrogate() *surrogate.Process {
	<-h.ready
	return h.p
}

// placedOn reports whether the command runs on node with the surrogate's identity.
func (h *hostedCaller) placedOn(node id.Node) bool {
	at, placed := h.location()
	return placed && at == node
}

// location returns the node of the command, and whether it has the surrogate's PID there.
func (h *hostedCaller) location() (_ id.Node, placed bool) {
	p := h.state.Progress()
	return p.Node, p.Placed
}

// serve returns when the surrogate has ended or is released.
func (h *hostedCaller) serve(conn net.Conn) (err error) {
	h.finishRelink(h.host.forwarded)
	stream := h.state.Stream()
	defer func() { _ = stream.Close() }() // after the surrogate exits, so that the relay sees the reason
	quiet := sync.OnceFunc(func() { close(h.quiet) })
	defer quiet()
	var firstSignal uint64
	h.unsent, firstSignal = h.state.Signals()
	h.p, err = surrogate.Hold(int(h.PID), surrogate.Hooks{Ended: h.surrogateEnded, Signal: h.recordSignal,
		ForwardStop: h.departed || h.handoff != nil, Handoff: h.handoff})
	h.held <- err == nil
	if conn != nil && err != nil {
		_ = conn.Close()
	} else if conn != nil {
		_, _ = conn.Write([]byte{shrinkDone}) // on failure the caller reconnects
		_ = stream.Attach(conn, 0)            // cannot fail, since nothing was sent
	}
	if err == nil {
		if !h.Migrated { // a process that has migrated took its locks along
			h.kept = surrogate.Lockable(int(h.PID), h.LockedStream)
		}
		if name := filepath.Base(cmp.Or(h.Complaint.Name, surrogate.Name)); h.handoff != nil && len(h.kept) == 0 {
			h.p.ShedSoon(name)
		} else {
			_ = h.p.Shed(name, h.kept...) // fails only if the process was killed
		}
		if len(h.kept) > 0 {
			h.p.BeforeDeath(h.killCommandFirst)
		}
		h.makeCaller(stream)
		h.firstSignal = firstSignal
	}
	if close(h.ready); err != nil {
		return err
	}
	if ws, finished := h.state.Finished(); finished {
		quiet()
		h.exit(ws)
		return nil
	}
	status, err := h.runCaller()
	if h.LockedStream && poll.Closed(h.dead) { // the parent may want the lock at once
		h.closeStreams(0, 1, 2)
	}
	if quiet(); poll.Closed(h.dead) {
		<-h.p.Done()
	}
	switch {
	case h.returning.Load():
		return nil
	case h.host.closing(): // the next rexecd takes over
		h.p.Release()
		return nil
	case err != nil && !poll.Closed(h.p.Done()):
		h.printError(h.errorLine(status, err))
		if h.Migrated {
			status.Signal = unix.SIGKILL
		}
	}
	h.exit(status.wait())
	return nil
}

// exit ends the surrogate. The journal stays until then, or else a crash would leave the surrogate waiting forever.
func (h *hostedCaller) exit(ws unix.WaitStatus) {
	if h.state.Finish(ws); !h.exited.Load() {
		h.killCommandFirst()
	}
	h.closeStreams(0, 1, 2)
	h.host.deliverUsage(h.PID, ws, h.state.Progress().Used, func() { h.p.Exit(ws) })
	h.drop()
}

// surrogateEnded delays the parent until the command has ended, no write of its output is in progress, and System V
// IPC has cleaned up.
func (h *hostedCaller) surrogateEnded(bool) {
	if close(h.dead); !h.exited.Load() {
		h.awaitCommandEnd()
	}
	if !h.host.closing() {
		h.host.pins.release(h.session.Inode, nil)
	}
	<-h.quiet
	h.state.StopWorkers()
	h.host.cleanUpIPC(h.PID)
}

func (h *hostedCaller) makeCaller(stream *resume.Stream) {
	at := h.state.Progress()
	o := &Options{Node: at.Node, Argv: []string{h.Name}, Surrogate: true,
		Stdout: h.writer(h.files[1]), Stderr: h.writer(h.files[2])}
	if h.Streams[0] {
		o.Stdin = h.files[0]
	}
	s := newCaller(o)
	h.caller, s.self, s.hosted, s.stdout, s.stderr = s, h, h, h.files[1], h.files[2]
	s.request, s.conn, s.saved = &api.ExecRequest{Token: at.Token[:]}, resumableLink{stream}, h.state
	if h.opening != nil && !at.Opened {
		s.request = h.opening
	}
	s.ignored = map[unix.Signal]bool{}
	for _, sig := range []unix.Signal{unix.SIGHUP, unix.SIGINT} {
		s.ignored[sig] = h.Ignored>>(sig-1)&1 != 0
	}
	if s.restoreProgress(at); h.Migrated {
		s.credit.KeepExact() // see protocol.Request.Exact
		if !at.Wanted {
			s.wanted = make(chan struct{}, 1)
		}
	}
	if h.Term != nil {
		s.useTerminal(h.Term)
		s.inForeground = s.term != nil && s.self.foreground(s.stdin)
	}
	if h.TTY == nil {
		return
	}
	f, _ := h.p.Terminal() // fails only after a hangup
	if modes := s.useControllingTTY(f, h.TTY); modes != nil {
		hasRun := h.Migrated || at.Received > 0 // otherwise another process, such as a pager, has changed the modes
		s.tty.Inherited, s.tty.Changed = h.Migrated, hasRun && *modes != s.tty.Original
		s.tty.Journal = h.state
		s.confirmTTY(h.TTY.Files, true)
	}
}

// runCaller runs the caller until the command, the surrogate or the daemon ends.
func (h *hostedCaller) runCaller() (ExitStatus, error) {
	if p := h.state.Progress(); p.Torn() || !h.state.Settle(h.files) {
		h.killCommand() // before its streams and inherited locks are closed
		return ExitStatus{Code: 255}, protocol.Failf(errno.Unavailable, h.host.c.Node,
			"rexecd exited while forwarding input or output of %s; data may be lost", h.Name)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var g sync.WaitGroup
	defer g.Wait()
	defer cancel()
	g.Go(func() {
		for done := h.p.Done(); ; done = nil {
			select {
			case <-ctx.Done():
				return
			case <-h.host.ctx.Done():
			case <-h.dead:
			case <-done:
				if h.returning.Load() { // the caller ends after forwarding the last signal
					continue
				}
			}
			h.abandoned.Store(true)
			cancel()
			_ = h.link().Close()
			return
		}
	})
	return h.run(ctx)
}

// printError writes to the surrogate's stderr after the caller has ended. Signals are no longer handled then, so it
// waits only briefly for room.
func (h *hostedCaller) printError(line string) {
	ctx, cancel := context.WithTimeout(h.host.ctx, protocol.GraceTimeout)
	defer cancel()
	stderr := interruptible{file: h.files[2], giveUp: func() bool { return ctx.Err() != nil }}
	h.host.asUser(ctx.Done(), h.User, func() { _, _ = io.WriteString(stderr, line) })
}

// errorLine formats the message for a command that could not be run or was lost.
func (h *hostedCaller) errorLine(status ExitStatus, err error) string {
	c, text := h.Complaint, err.Error()
	if e, ours := errors.AsType[*errno.Error](err); ours {
		short := *e
		short.Op = ""
		text = short.Error()
	}
	return cmp.Or(c.Name, h.Name) + ": " + text + c.Hint(status.Code, err) + "\n"
}

func (h *hostedCaller) dial(context.Context) (*api.Client, error) {
	f, err := h.p.Dial(api.Socket)
	if err != nil {
		return nil, errno.New(errno.Unavailable, api.OpConnect, 0, "%w", err)
	}
	return clientOf(f)
}

// recordSignal implements surrogate.Hooks.Signal.
func (h *hostedCaller) recordSignal(raw []byte, take func(*unix.Siginfo)) bool {
	info := sys.DecodeSiginfo(raw)
	switch i := slices.IndexFunc(h.known, func(k []byte) bool { return bytes.Equal(k, raw) }); {
	case i >= 0:
		h.known = slices.Delete(h.known, i, i+1)
	case protocol.IsTimerSignal(&info), info.Signal == unix.SIGURG && info.PID == h.PID:
	// SIGURG comes from the Go runtime
	case int(info.PID) == os.Getpid() && h.ownSignals.And(^(1<<(info.Signal-1)))>>(info.Signal-1)&1 != 0:
	default:
		return isWakeup(&info) || h.state.AddSignal(info, take)
	}
	return false
}

func (h *hostedCaller) catch() (next func() (sys.Siginfo, error), end func(), err error) {
	stop := make(chan struct{})
	next = func() (info sys.Siginfo, _ error) {
		if len(h.unsent) > 0 {
			info, h.unsent = h.unsent[0], h.unsent[1:]
			return info, nil
		}
		raw, err := h.p.Next(stop)
		if err != nil {
			return info, err
		}
		return sys.DecodeSiginfo(raw), nil
	}
	return next, func() { close(stop) }, nil
}

func (h *hostedCaller) foreground(terminal *os.File) bool {
	device, err := pty.Device(terminal)
	own, _ := proc.RelativesOf(h.PID)
	return err == nil && int(own.Terminal) == device && own.InForeground() && !poll.Closed(h.p.Done())
}

func (h *hostedCaller) stop(group bool, sig unix.Signal) bool {
	if !h.p.Stop(sig, group) {
		return false
	}
	for woken := false; !woken && h.continues.Load() == 0; {
		select {
		case <-h.continued:
		case <-h.cont:
			woken = true
		case e := <-h.events:
			if e.kind != protocol.KindStopped { // another process has continued or killed the command
				h.deferred, woken = &e, true
			}
		case <-h.dead:
			return true
		case <-h.p.Done():
			return true
		case <-h.host.ctx.Done():
			return true
		}
	}
	h.p.Continue() // also after a SIGCONT, which may have preceded the stop
	return true
}

func (h *hostedCaller) asUser(f func()) { h.host.asUser(h.done, h.User, f) }

// writer returns a writer for the data of frames.
func (h *hostedCaller) writer(f *os.File) io.Writer { return interruptible{f, h.ending, h.state} }

func (h *hostedCaller) ending() bool { return poll.Closed(h.done) }

// release ends the caller and releases the surrogate, for a process that is returning home. The journal still holds
// the standard streams, and must be dropped afterwards.
func (h *hostedCaller) release() {
	h.returning.Store(true)
	h.p.Release()
	<-h.ended
}

// signalJob sends a signal from the caller's terminal to the command's process group. Surrogates in that group do not
// forward it back to the caller's node.
func (ch *callerHost) signalJob(c *command, sig unix.Signal) {
	once := c.journal.ForFrame()
	ch.mu.Lock()
	for _, h := range ch.byPID {
		if own, _ := proc.RelativesOf(h.PID); own.Group == c.identity.Group && h.placedOn(c.from) {
			h.ownSignals.Or(1 << (sig - 1))
			once = persist.Unrecorded // the surrogate recognizes the signal by this daemon's PID
		}
	}
	ch.mu.Unlock()
	_, _ = once(sys.Identity{Self: true},
		sys.Call{Nr: unix.SYS_KILL, Args: [6]uint64{uint64(-c.identity.Group), uint64(sig)}})
}
