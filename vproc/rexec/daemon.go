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

	nodeLink      *news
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
	d.tasks.Go(d.sessions.askForCallers)
	return d, nil
}

// assemble creates the components of a Daemon. Each uses only earlier ones, except through the callbacks at the end.
func assemble(c DaemonConfig, notes proc.Notes) *Daemon {
	env := &daemonEnv{handlers: newHandlers(c.Node, ""), c: c, log: c.Log}
	d := &Daemon{daemonEnv: env, nodeLink: newNews(), journals: &journalStore{}}
	programs := &programStore{dir: filepath.Join(c.RunDir, "idle")}
	d.procs = &processTable{daemonEnv: env, nodeLink: d.nodeLink, notes: notes, hang: newHangups(),
		running: map[int32]*process{}}
	d.sessions = &sessionTable{daemonEnv: env, nodeLink: d.nodeLink, procs: d.procs,
		bonds: map[[tokenSize]byte]*command{}, bound: make(chan struct{}, 1)}
	d.intermediates = &intermediateTable{daemonEnv: env, nodeLink: d.nodeLink, procs: d.procs, programs: programs,
		remnants: map[int32]*remnant{}, expected: map[int32]int{}}
	mirrors := &childMirrors{daemonEnv: env, nodeLink: d.nodeLink, intermediates: d.intermediates}
	d.forwarders = &forwarderSet{daemonEnv: env, journals: d.journals, heirs: map[*heir]bool{}}
	d.callers = &callerHost{daemonEnv: env, procs: d.procs, mirrors: mirrors, forwarders: d.forwarders,
		journals: d.journals, programs: programs, held: map[int32]*held{}}
	d.surrogates = &surrogateCalls{daemonEnv: env, callers: d.callers, intermediates: d.intermediates,
		programs: programs}
	d.runner = &commandRunner{daemonEnv: env, nodeLink: d.nodeLink, procs: d.procs, sessions: d.sessions,
		callers: d.callers, intermediates: d.intermediates, mirrors: mirrors, programs: programs,
		terminals: newTerminalTable(&env.mu)}
	d.migrations = NewEngine(env.ctx, EngineConfig{
		Node: c.Node, RunDir: c.RunDir, Host: migrationHost{d.runner}, Log: c.Log, Context: c.Context,
		Lock: &env.mu, Tasks: &env.tasks, Notify: d.nodeLink.tell,
	})

	d.procs.parentWaits = d.intermediates.watches
	d.procs.placedExited = d.migrations.ProcessExited
	d.forwarders.childEvent = d.callers.tellParent
	return d
}

// Close ends everything, hangs up the commands and waits.
func (d *Daemon) Close() {
	d.close()
	d.nodeLink.close()
	d.migrations.Disconnect()
	d.tasks.Wait()
	d.migrations.Close()
	d.procs.hang.close()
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
	if d.journals.shelf, err = keeper.NewShelf(); err != nil {
		return errors.Join(err, l.Close())
	}
	if err := keep.Replace("callers", d.journals.shelf, d.callers.inherit); err != nil {
		d.log.Warn("commands of this node's users would not survive a crash of this daemon", "op", "rexec", "err", err)
	}
	d.tasks.Go(func() {
		for {
			select {
			case <-d.c.Retired:
				lookSoon(l)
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
			lookSoon(l)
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
	if head[0] == forControl || head[0] == forGuests || head[0] == forOwner { // they stay, and are made anew
		uncount()
	}
	switch head[0] {
	case forControl:
		d.serveControl(node, conn)
	case forShrinking:
		d.callers.shrink(conn)
	case forErrand:
		d.surrogates.runErrand(conn)
	default:
		if !d.migrations.Serve(head[0], node, conn) {
			d.runner.open(node, conn)
		}
	}
}

// Exited reports that a process has exited, stopped or continued. It does not block.
func (d *Daemon) Exited(e proc.Exit) { d.procs.Exited(e) }

// TellStandIn tells the node daemon whether a process is a placeholder. It does not block.
func (d *Daemon) TellStandIn(pid int32, is bool) { d.nodeLink.TellStandIn(pid, is) }

// InSession implements standin.Surrogates.
func (d *Daemon) InSession(session int32) int32 { return d.surrogates.InSession(session) }

// Fork implements standin.Surrogates.
func (d *Daemon) Fork(parent, pid int32, orphan bool) error {
	return d.surrogates.Fork(parent, pid, orphan)
}

// commandRunner starts commands, and gives them access to the components that they use.
type commandRunner struct {
	*daemonEnv
	nodeLink      *news
	procs         *processTable
	sessions      *sessionTable
	callers       *callerHost
	intermediates *intermediateTable
	mirrors       *childMirrors
	programs      *programStore

	terminals *terminalTable
	commands  int // number of running commands
}

// open begins a command, or goes on with one, as the caller at conn wants; it returns
// when conn is not its any more.
func (d *commandRunner) open(from id.Node, conn net.Conn) {
	_ = conn.SetReadDeadline(time.Now().Add(openTime))
	req, again, err := readOpening(conn)
	_ = conn.SetReadDeadline(time.Time{})
	var f *Failure
	switch {
	case err != nil:
		d.log.Warn("remote execution refused", "op", "rexec", "peer", from, "err", err)
		f = lost(errno.Invalid, d.c.Node, "%w", err)
	case again != nil:
		f = d.sessions.resume(from, *again, conn)
	default:
		d.run(from, req, conn)
	}
	if f != nil {
		_ = conn.SetWriteDeadline(time.Now().Add(failTime))
		_, _ = conn.Write(f.frame())
		_ = conn.Close()
	}
}

// readOpening reads what opens a command: a request, or a frame of kindResume. The first
// byte of a request's length is 0.
func readOpening(r io.Reader) (*request, *resumption, error) {
	var head [headSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, nil, err
	}
	size := binary.BigEndian.Uint32(head[:]) & 0xFFFFFF
	if size > maxRequest {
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
	var again resumption
	if kind(head[0]) != kindResume|loose || !wire.Decode(b, &again) {
		return nil, nil, resume.ErrFrame
	}
	return nil, &again, nil
}

func (d *commandRunner) newCommand(from id.Node, req *request) *command {
	c := &command{
		reason: newReason(), s: d, from: from, req: req,
		answers: make(chan []byte, 1), exited: make(chan struct{}), leader: make(chan struct{}),
	}
	c.linked, c.unlink = context.WithCancel(context.Background())
	c.done = c.linked.Done()
	c.f = newCommandIO(commandConfig{
		req: req, from: from, terminals: d.terminals, write: c.write, await: c.await, leaving: c.leaving.Load,
		done: c.done, failed: c.failed, exited: c.exited,
	})
	return c
}

// run runs one command for the caller at the other end of conn, and closes that.
func (d *commandRunner) run(from id.Node, req *request, conn net.Conn) {
	c := d.newCommand(from, req)
	if req.bond == (bond{}) {
		c.conn = newPlain(conn)
	} else if !d.sessions.bind(c, conn) {
		return
	}
	defer func() { _ = c.conn.Close() }()
	defer d.sessions.unbind(c)
	f := d.enter(d.ctx, c, from, &d.commands)
	if f == nil {
		defer d.leave(c, &d.commands)
		f = c.start(d.ctx)
	}
	if f != nil {
		c.write(f.frame())
		c.lastWords()
		return
	}
	c.serve()
}

// sessionTable finds commands by session token, so that their callers can reconnect.
type sessionTable struct {
	*daemonEnv
	nodeLink *news
	procs    *processTable

	bonds  map[[tokenSize]byte]*command
	asking bool          // the ticker of probeCallers is running
	bound  chan struct{} // restarts that ticker; capacity 1
}

// bind gives c a link that outlives conn. It reports false if the command runs already:
// the caller did not hear of that, and goes on with it.
func (d *sessionTable) bind(c *command, conn net.Conn) bool {
	b := c.req.bond
	if s := d.register(c); s != nil {
		c.joining.Lock()
		defer c.joining.Unlock()
		_, _ = conn.Write(c.openedFrame(0))
		_ = s.Attach(conn, 0)
		return true
	}
	if f := d.resume(c.from, resumption{Bond: b, UID: c.req.spec.UID}, conn); f != nil {
		_ = conn.Close()
	}
	return false
}

// register gives c a stream, under its token; nil: that is taken.
func (d *sessionTable) register(c *command) *resume.Stream {
	s := &resume.Stream{}
	c.conn = lasting{s}
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.asking {
		d.asking = true
		wake(d.bound)
	}
	if d.bonds[c.req.bond.Token] != nil {
		return nil
	}
	d.bonds[c.req.bond.Token] = c
	return s
}

func (d *sessionTable) unbind(c *command) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if t := c.req.bond.Token; d.bonds[t] == c {
		delete(d.bonds, t)
	}
}

// callerGone ends the wait for a caller that has ended.
func (d *sessionTable) callerGone(token [tokenSize]byte) {
	d.mu.Lock()
	c := d.bonds[token]
	d.mu.Unlock()
	if c == nil {
		return
	}
	c.decide(false)
	if _, lost := c.conn.(lasting).Lost(); lost {
		c.conn.(lasting).Fail(io.EOF)
	}
}

// represents reports whether c is the one of its process group by which signals of
// the terminal at home reach the members here: each of them gets these once.
func (d *processTable) represents(c *command) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for pid, p := range d.running {
		if p.group == c.place.Group && (pid < c.p.pid || c.moved.Load() != nil) {
			return false
		}
	}
	return true
}

// processTable tracks the processes of running commands, and delivers their state changes.
type processTable struct {
	*daemonEnv
	nodeLink *news

	parentWaits  func(parent int32) bool // see intermediateTable.parentWaits
	placedExited func()                  // called when a process with its caller's PID has exited
	notes        proc.Notes              // the processes that a restarted rexecd must hang up
	hang         *hangups
	running      map[int32]*process // by PID
	early        earlyExits
}

// hangUpInherited hangs up the commands that a previous rexecd left behind.
func (d *processTable) hangUpInherited() {
	err := d.notes.Each(func(pid int32, pidfd *os.File, _ string) {
		d.log.Info("hanging up a command of an earlier daemon", "op", "rexec", "pid", pid)
		d.hang.add(newProcess(pid, pidfd))
		d.notes.Drop(pid)
	})
	if err != nil {
		d.log.Error("commands of an earlier daemon", "op", "rexec", "err", err)
	}
}

// attach makes the daemon know p: it is noted, and its end reported to it.
func (d *processTable) attach(p *process) {
	err := sys.Control(p.pidfd, func(fd int) error { return d.notes.Put(p.pid, fd, "") })
	if err != nil {
		d.log.Warn("a command is not noted: it would survive a crash of this daemon", "op", "rexec",
			"pid", p.pid, "err", err)
	}
	d.mu.Lock()
	fenced := d.fenced != ""
	exit, early := d.early.take(p.pid)
	if early = early && !p.alive(); !early {
		d.running[p.pid] = p
	}
	d.mu.Unlock()
	if early {
		d.ended(p, exit)
	}
	if own, _ := proc.RelativesOf(p.pid); p.group != 0 && !early && d.parentWaits(own.Parent) {
		d.adopt(p)
	}
	if fenced && p.guest { // between enter and now
		d.killGuests()
	}
}

// ended tells of the end of a process.
func (d *processTable) ended(p *process, e proc.Exit) {
	p.used = usage.Of(e, p.pidfd)
	if p.group != 0 {
		d.c.Places.Release(p.pid)
		d.nodeLink.tellPlaced(p.pid, false)
		d.placedExited()
	}
	p.happened(e.Status)
	d.notes.Drop(p.pid)
}

// Exited takes the end, stop or continuation of a process: from PID 1, through the node
// role, or from Places. It does not block.
func (d *processTable) Exited(e proc.Exit) {
	ended := e.Status.Exited() || e.Status.Signaled()
	d.mu.Lock()
	p := d.running[e.PID]
	if p == nil {
		d.early.add(e)
	}
	if p != nil && ended {
		if p.alive() { // a late report of an earlier process with this PID
			p = nil
		} else {
			delete(d.running, e.PID)
		}
	}
	d.mu.Unlock()
	switch {
	case p == nil:
	case ended:
		d.ended(p, e)
	default:
		p.happened(e.Status)
	}
}
