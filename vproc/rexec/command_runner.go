package rexec

import (
	"context"
	"errors"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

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
	adopted       *adoptedTable
	holders       *holderTable

	terminals *stdio.TerminalTable
	store     *keeper.Shelf // stores the journals; set by recoverCommands
	lockStore *keeper.Shelf // likewise for reservations
	commands  int           // number of running commands
	shares    commandShares

	starts map[[protocol.TokenSize]byte]storedStart // those of the previous rexecd
}

// open starts or resumes a command, as the caller requests. It returns when conn is closed or handed over.
func (r *commandRunner) open(from id.Node, conn net.Conn) {
	_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
	req, again, err := protocol.ReadOpening(conn)
	_ = conn.SetReadDeadline(time.Time{})
	if again != nil {
		req = r.findStart(from, again)
	}
	var f *Failure
	switch {
	case err != nil:
		r.log.Warn("remote execution refused", "op", "rexec", "peer", from, "err", err)
		f = protocol.Failf(errno.Invalid, r.c.Node, "%w", err)
	case req == nil && again.UID == protocol.Revoke:
		f = r.revoke(from, again.Session)
	case req == nil:
		f = r.sessions.resume(from, *again, conn)
	default:
		r.run(from, req, conn)
	}
	if f != nil {
		closeWith(conn, f)
	}
}

// run runs a command for the caller on conn, and closes conn.
func (r *commandRunner) run(from id.Node, req *protocol.Request, conn net.Conn) {
	c := r.newCommand(from, req)
	if req.Session == (protocol.Session{}) {
		c.conn = newPlainLink(conn)
	} else if !r.sessions.bind(c, conn, c.storeStart) {
		return
	}
	defer func() { _ = c.conn.Close() }()
	defer r.sessions.unbind(c)
	f := r.admit(c)
	if f == nil {
		defer r.dismiss(c)
		if f = c.reserveInherited(); f == nil {
			f = c.start(r.ctx)
		}
	}
	if f != nil {
		c.dropStart()
		c.locks.abandon()
		c.exitSent.Store(true)
		c.write(f.Frame())
		c.first.uncork()
		c.awaitClose()
		return
	}
	c.serve()
}

// spawnFailure converts an error from the spawn daemon to the message and status that a shell would give.
func (r *commandRunner) spawnFailure(ctx context.Context, name string, err error) *Failure {
	var f *proc.Failure
	if !errors.As(err, &f) {
		if timedOut(ctx, err) {
			return protocol.Failf(errno.Timeout, r.c.Node, "%s: the spawn daemon does not respond; try again", name)
		}
		return protocol.Failf(errno.Unavailable, r.c.Node, "%s: %w", name, err)
	}
	node := r.c.Node
	switch {
	case f.Op == "chdir":
		return &Failure{Status: 126,
			Err: errno.New(errno.NotFound, "", node, "cannot enter the working directory %s: %w", f.Path, f.Errno)}
	case f.Op == "exec" && f.Errno == unix.ENOENT:
		return &Failure{Status: 127, Err: errno.New(errno.NotFound, "", node, "%s: not found", name)}
	case f.Op == "exec" && f.Errno == unix.EACCES:
		return &Failure{Status: 126, Err: errno.New(errno.Permission, "", node, "%s: permission denied", name)}
	case f.Op == "exec":
		return &Failure{Status: 126, Err: errno.New(errno.Other, "", node, "%s: %w", name, f.Errno)}
	}
	return protocol.Failf(errno.Other, node, "%s: %s: %w", name, f.Op, f.Errno)
}

func (r *commandRunner) newCommand(from id.Node, req *protocol.Request) *command {
	c := &command{
		failState: newFailState(), runner: r, from: from, req: req,
		acks: make(chan []byte, 1), exited: make(chan struct{}), leader: make(chan struct{}),
	}
	c.linked, c.unlink = context.WithCancel(context.Background())
	c.done = c.linked.Done()
	c.io = stdio.NewCommandIO(stdio.CommandConfig{
		Request: req, From: from, Terminals: r.terminals, Write: c.write, Await: c.await, Migrating: c.migrating.Load,
		Done: c.done, Failed: c.failed, Exited: c.exited,
	})
	return c
}
