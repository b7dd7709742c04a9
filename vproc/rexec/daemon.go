package rexec

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/usage"
)

// Spawner creates processes (vproc/spawn.Client).
type Spawner interface {
	Spawn(ctx context.Context, s *proc.Spec, files []*os.File) (pid int32, pidfd *os.File, err error)
}

// Guests creates processes for users of other nodes (vproc/spawn.Guests).
type Guests interface {
	Spawner
	Killer
}

// DaemonConfig is what a Daemon works with.
type DaemonConfig struct {
	Node    id.Node
	Spawn   Spawner // for users of this node
	Guests  Guests  // for those of others
	Places  Places  // nil: every command gets a PID of this node
	RunDir  string  // default /run/ssi; attached commands are noted in RunDir/rexec
	Log     *slog.Logger
	Retired <-chan os.Signal // see keeper.Retired: Serve returns then, once it has nothing
	// Context is ctxnode.Spaces.Open, or gives -1 if this node has no devices of others; nil: it has none.
	Context func(context.Context, id.Node) (ns, root int, err error)
}

// Daemon is the rexecd daemon. It accepts connections from the node daemon and dispatches them to its components.
// Its commands survive a restart of the node daemon.
type Daemon struct {
	*daemonEnv
	conns atomic.Int32 // number of connections being served

	nodeLink      *nodeLink
	runner        *commandRunner
	procs         *processTable
	sessions      *sessionTable
	callers       *callerHost
	forwarders    *forwarderSet
	journals      *journalStore
	intermediates *intermediateTable
	surrogates    *surrogateCalls
	migrations    *Engine
}

// NewDaemon makes a Daemon and hangs up the commands that an earlier one of this
// machine left behind. The caller must close it.
func NewDaemon(c DaemonConfig) (*Daemon, error) {
	if c.RunDir == "" {
		c.RunDir = "/run/ssi"
	}
	notes := proc.Notes{Dir: filepath.Join(c.RunDir, "rexec")}
	if err := os.MkdirAll(notes.Dir, 0o755); err != nil {
		return nil, err
	}
	d := assemble(c, notes)
	d.procs.hangUpInherited()
	d.tasks.Go(d.sessions.probeCallers)
	return d, nil
}

// assemble creates the components of a Daemon. Each uses only earlier ones, except through the callbacks at the end.
func assemble(c DaemonConfig, notes proc.Notes) *Daemon {
	env := &daemonEnv{handlers: newHandlers(c.Node, ""), c: c, log: c.Log}
	d := &Daemon{daemonEnv: env, nodeLink: newNodeLink(), journals: &journalStore{}}
	programs := &programStore{dir: filepath.Join(c.RunDir, "idle")}
	d.procs = &processTable{daemonEnv: env, nodeLink: d.nodeLink, records: notes, hangups: newHangups(),
		running: map[int32]*process{}}
	d.sessions = &sessionTable{daemonEnv: env, nodeLink: d.nodeLink, procs: d.procs,
		byToken: map[[TokenSize]byte]*command{}, bound: make(chan struct{}, 1)}
	d.intermediates = &intermediateTable{daemonEnv: env, nodeLink: d.nodeLink, procs: d.procs, programs: programs,
		byPID: map[int32]*intermediate{}, expected: map[int32]int{}}
	mirrors := &childMirrors{daemonEnv: env, nodeLink: d.nodeLink, intermediates: d.intermediates}
	d.forwarders = &forwarderSet{daemonEnv: env, journals: d.journals, active: map[*outputForwarder]bool{}}
	d.callers = &callerHost{daemonEnv: env, procs: d.procs, mirrors: mirrors, forwarders: d.forwarders,
		journals: d.journals, programs: programs, byPID: map[int32]*hostedCaller{}}
	d.surrogates = &surrogateCalls{daemonEnv: env, callers: d.callers, intermediates: d.intermediates,
		programs: programs}
	d.runner = &commandRunner{daemonEnv: env, nodeLink: d.nodeLink, procs: d.procs, sessions: d.sessions,
		callers: d.callers, intermediates: d.intermediates, mirrors: mirrors, programs: programs,
		terminals: NewTerminalTable(&env.mu)}
	d.migrations = NewEngine(env.ctx, EngineConfig{
		Node: c.Node, RunDir: c.RunDir, Host: migrationHost{d.runner}, Log: c.Log, Context: c.Context,
		Lock: &env.mu, Tasks: &env.tasks, Notify: d.nodeLink.send,
	})

	d.procs.parentWaits = d.intermediates.parentWaits
	d.procs.placedExited = d.migrations.ProcessExited
	d.forwarders.childEvent = d.callers.notifyParent
	return d
}

// Close ends everything, hangs up the commands and waits.
func (d *Daemon) Close() {
	d.close()
	d.nodeLink.close()
	d.migrations.Disconnect()
	d.tasks.Wait()
	d.migrations.Close()
	d.procs.hangups.close()
}

// Serve serves the connections of the node role until ctx or process 1 ends. Process 1
// keeps the socket, so that they wait while this role starts anew.
func (d *Daemon) Serve(ctx context.Context, keep *keeper.Client) error {
	path := filepath.Join(d.c.RunDir, socketName)
	l, err := keep.Listen("rexecd", "unix", path)
	if err != nil {
		return err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		_ = l.Close()
		return err
	}
	if err := d.migrations.Recover(keep); err != nil {
		d.log.Warn("no memory is pulled, or not safely", "op", "migrate", "err", err)
	}
	if d.journals.store, err = keeper.NewShelf(); err != nil {
		return errors.Join(err, l.Close())
	}
	if err := keep.Replace("callers", d.journals.store, d.callers.recoverJournal); err != nil {
		d.log.Warn("commands of this node's users would not survive a crash of this daemon", "op", "rexec", "err", err)
	}
	d.tasks.Go(func() {
		for {
			select {
			case <-d.c.Retired:
				scheduleRetireCheck(l)
				continue
			case <-ctx.Done():
			case <-keep.Done():
			case <-d.ctx.Done():
			}
			_ = l.Close()
			return
		}
	})
	for {
		conn, err := l.Accept()
		switch late := errors.Is(err, os.ErrDeadlineExceeded); {
		case errors.Is(err, net.ErrClosed), late && d.unused(): // who connects now waits for the next life
			return nil
		case late:
			scheduleRetireCheck(l)
		case err != nil:
			return err
		default:
			d.conns.Add(1)
			d.tasks.Go(func() { d.serve(conn) })
		}
	}
}

// serve serves one connection.
func (d *Daemon) serve(conn net.Conn) {
	uncount := sync.OnceFunc(func() { d.conns.Add(-1) })
	defer uncount()
	stop := context.AfterFunc(d.ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
	var head [3]byte
	_, err := io.ReadFull(conn, head[:])
	stop()
	if err != nil {
		_ = conn.Close()
		return
	}
	node := id.Node(binary.BigEndian.Uint16(head[1:]))
	if head[0] == ConnControl || head[0] == ConnGuestTunnel || head[0] == ConnOwnerTunnel { // they stay, and are made anew
		uncount()
	}
	switch head[0] {
	case ConnControl:
		d.serveControl(node, conn)
	case ConnShrink:
		d.callers.shrink(conn)
	case ConnSocketCall:
		d.surrogates.serveSocketCall(conn)
	default:
		if !d.migrations.Serve(head[0], node, conn) {
			d.runner.open(node, conn)
		}
	}
}

// Exited reports that a process has exited, stopped or continued. It does not block.
func (d *Daemon) Exited(e proc.Exit) { d.procs.report(e) }

// TellStandIn tells the node daemon whether a process is a placeholder. It does not block.
func (d *Daemon) TellStandIn(pid int32, is bool) { d.nodeLink.setPlaceholder(pid, is) }

// InSession implements standin.Surrogates.
func (d *Daemon) InSession(session int32) int32 { return d.surrogates.inSession(session) }

// Fork implements standin.Surrogates.
func (d *Daemon) Fork(parent, pid int32, orphan bool) error {
	return d.surrogates.fork(parent, pid, orphan)
}

// commandRunner starts commands, and gives them access to the components that they use.
type commandRunner struct {
	*daemonEnv
	nodeLink      *nodeLink
	procs         *processTable
	sessions      *sessionTable
	callers       *callerHost
	intermediates *intermediateTable
	mirrors       *childMirrors
	programs      *programStore

	terminals *TerminalTable
	commands  int // number of running commands
}

// open begins a command, or goes on with one, as the caller at conn wants; it returns
// when conn is not its any more.
func (r *commandRunner) open(from id.Node, conn net.Conn) {
	_ = conn.SetReadDeadline(time.Now().Add(OpenTimeout))
	req, again, err := ReadOpening(conn)
	_ = conn.SetReadDeadline(time.Time{})
	var f *Failure
	switch {
	case err != nil:
		r.log.Warn("remote execution refused", "op", "rexec", "peer", from, "err", err)
		f = Failf(errno.Invalid, r.c.Node, "%w", err)
	case again != nil:
		f = r.sessions.resume(from, *again, conn)
	default:
		r.run(from, req, conn)
	}
	if f != nil {
		_ = conn.SetWriteDeadline(time.Now().Add(GraceTimeout))
		_, _ = conn.Write(f.Frame())
		_ = conn.Close()
	}
}

// readOpening reads what opens a command: a request, or a frame of kindResume. The first
// byte of a request's length is 0.
func ReadOpening(r io.Reader) (*Request, *ResumeRequest, error) {
	var head [HeadSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, nil, err
	}
	size := binary.BigEndian.Uint32(head[:]) & 0xFFFFFF
	if size > MaxRequest {
		return nil, nil, proc.ErrTooLong
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, nil, err
	}
	if head[0] == 0 {
		req, err := decodeRequest(b)
		return req, nil, err
	}
	var again ResumeRequest
	if Kind(head[0]) != KindResume|Loose || !wire.Decode(b, &again) {
		return nil, nil, resume.ErrFrame
	}
	return nil, &again, nil
}

func (r *commandRunner) newCommand(from id.Node, req *Request) *command {
	c := &command{
		failState: newFailState(), runner: r, from: from, req: req,
		acks: make(chan []byte, 1), exited: make(chan struct{}), leader: make(chan struct{}),
	}
	c.linked, c.unlink = context.WithCancel(context.Background())
	c.done = c.linked.Done()
	c.io = NewCommandIO(CommandConfig{
		Request: req, From: from, Terminals: r.terminals, Write: c.write, Await: c.await, Migrating: c.migrating.Load,
		Done: c.done, Failed: c.failed, Exited: c.exited,
	})
	return c
}

// run runs one command for the caller at the other end of conn, and closes that.
func (r *commandRunner) run(from id.Node, req *Request, conn net.Conn) {
	c := r.newCommand(from, req)
	if req.Session == (Session{}) {
		c.conn = newPlainLink(conn)
	} else if !r.sessions.bind(c, conn) {
		return
	}
	defer func() { _ = c.conn.Close() }()
	defer r.sessions.unbind(c)
	f := r.enter(r.ctx, c, from, &r.commands)
	if f == nil {
		defer r.leave(c, &r.commands)
		f = c.start(r.ctx)
	}
	if f != nil {
		c.write(f.Frame())
		c.awaitClose()
		return
	}
	c.serve()
}

// sessionTable finds commands by session token, so that their callers can reconnect.
type sessionTable struct {
	*daemonEnv
	nodeLink *nodeLink
	procs    *processTable

	byToken map[[TokenSize]byte]*command
	probing bool          // the ticker of probeCallers is running
	bound   chan struct{} // restarts that ticker; capacity 1
}

// bind gives c a link that outlives conn. It reports false if the command runs already:
// the caller did not hear of that, and goes on with it.
func (st *sessionTable) bind(c *command, conn net.Conn) bool {
	b := c.req.Session
	if s := st.register(c); s != nil {
		c.attachMu.Lock()
		defer c.attachMu.Unlock()
		_, _ = conn.Write(c.openedFrame(0))
		_ = s.Attach(conn, 0)
		return true
	}
	if f := st.resume(c.from, ResumeRequest{Session: b, UID: c.req.Spec.UID}, conn); f != nil {
		_ = conn.Close()
	}
	return false
}

// register gives c a stream, under its token; nil: that is taken.
func (st *sessionTable) register(c *command) *resume.Stream {
	s := &resume.Stream{}
	c.conn = resumableLink{s}
	st.mu.Lock()
	defer st.mu.Unlock()
	if !st.probing {
		st.probing = true
		Wake(st.bound)
	}
	if st.byToken[c.req.Session.Token] != nil {
		return nil
	}
	st.byToken[c.req.Session.Token] = c
	return s
}

func (st *sessionTable) unbind(c *command) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if t := c.req.Session.Token; st.byToken[t] == c {
		delete(st.byToken, t)
	}
}

// callerGone ends the wait for a caller that has ended.
func (st *sessionTable) callerGone(token [TokenSize]byte) {
	st.mu.Lock()
	c := st.byToken[token]
	st.mu.Unlock()
	if c == nil {
		return
	}
	c.decide(false)
	if _, lost := c.conn.(resumableLink).Lost(); lost {
		c.conn.(resumableLink).Fail(io.EOF)
	}
}

// represents reports whether c is the one of its process group by which signals of
// the terminal at home reach the members here: each of them gets these once.
func (pt *processTable) represents(c *command) bool {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	for pid, p := range pt.running {
		if p.group == c.identity.Group && (pid < c.p.pid || c.migrated.Load() != nil) {
			return false
		}
	}
	return true
}

// processTable tracks the processes of running commands, and delivers their state changes.
type processTable struct {
	*daemonEnv
	nodeLink *nodeLink

	parentWaits  func(parent int32) bool // see intermediateTable.parentWaits
	placedExited func()                  // called when a process with its caller's PID has exited
	records      proc.Notes              // the processes that a restarted rexecd must hang up
	hangups      *hangups
	running      map[int32]*process // by PID
	early        earlyExits
}

// hangUpInherited hangs up the commands that a previous rexecd left behind.
func (pt *processTable) hangUpInherited() {
	err := pt.records.Each(func(pid int32, pidfd *os.File, _ string) {
		pt.log.Info("hanging up a command of an earlier daemon", "op", "rexec", "pid", pid)
		pt.hangups.add(newProcess(pid, pidfd))
		pt.records.Drop(pid)
	})
	if err != nil {
		pt.log.Error("commands of an earlier daemon", "op", "rexec", "err", err)
	}
}

// attach makes the daemon know p: it is noted, and its end reported to it.
func (pt *processTable) attach(p *process) {
	err := sys.Control(p.pidfd, func(fd int) error { return pt.records.Put(p.pid, fd, "") })
	if err != nil {
		pt.log.Warn("a command is not noted: it would survive a crash of this daemon", "op", "rexec",
			"pid", p.pid, "err", err)
	}
	pt.mu.Lock()
	fenced := pt.fenced != ""
	exit, early := pt.early.take(p.pid)
	if early = early && !p.alive(); !early {
		pt.running[p.pid] = p
	}
	pt.mu.Unlock()
	if early {
		pt.ended(p, exit)
	}
	if own, _ := proc.RelativesOf(p.pid); p.group != 0 && !early && pt.parentWaits(own.Parent) {
		pt.adopt(p)
	}
	if fenced && p.guest { // between enter and now
		pt.killGuests()
	}
}

// ended tells of the end of a process.
func (pt *processTable) ended(p *process, e proc.Exit) {
	p.used = usage.Of(e, p.pidfd)
	if p.group != 0 {
		pt.c.Places.Release(p.pid)
		pt.nodeLink.setPlaced(p.pid, false)
		pt.placedExited()
	}
	p.post(e.Status)
	pt.records.Drop(p.pid)
}

// Exited takes the end, stop or continuation of a process: from PID 1, through the node
// role, or from Places. It does not block.
func (pt *processTable) report(e proc.Exit) {
	ended := e.Status.Exited() || e.Status.Signaled()
	pt.mu.Lock()
	p := pt.running[e.PID]
	if p == nil {
		pt.early.add(e)
	}
	if p != nil && ended {
		if p.alive() { // a late report of an earlier process with this PID
			p = nil
		} else {
			delete(pt.running, e.PID)
		}
	}
	pt.mu.Unlock()
	switch {
	case p == nil:
	case ended:
		pt.ended(p, e)
	default:
		p.post(e.Status)
	}
}
