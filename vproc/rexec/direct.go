package rexec

import (
	"context"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

// DirectStreams connects rexecd to the rexecd of other nodes, without the node daemons in between.
type DirectStreams interface {
	// Dial is migrate.EngineConfig.Dial.
	Dial(ctx context.Context, n id.Node, connType byte) (net.Conn, error)
	// Accept takes a TCP connection from another node, whose streams it passes to Daemon.ServeDirect.
	Accept(ctx context.Context, conn net.Conn)
}

// AcceptsDirect reports whether this node's rexecd has DirectStreams. It fails until rexecd has connected.
func (s *Server) AcceptsDirect() (bool, error) {
	if direct := s.daemon.direct.Load(); direct != nil {
		return *direct, nil
	}
	return false, errno.New(errno.Unavailable, "", s.c.Node, "rexecd is starting")
}

// PassDirect gives rexecd a duplicate of a connection from another node. rexecd authenticates the peer.
func (s *Server) PassDirect(conn *net.TCPConn) error {
	daemon, err := s.daemon.dial(protocol.ConnDirect, 0)
	if err != nil {
		return fmt.Errorf("rexecd is not accepting connections: %w", err)
	}
	defer func() { _ = daemon.Close() }()
	return sys.Control(conn, func(fd int) error {
		_, _, err := daemon.(*net.UnixConn).WriteMsgUnix([]byte{0}, unix.UnixRights(fd), nil)
		return err
	})
}

// acceptDirect receives the connection that PassDirect sends.
func (d *Daemon) acceptDirect(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
	_, files, _ := keeper.Receive(conn.(*net.UnixConn), make([]byte, 1)) // on failure the peer tries again
	defer keeper.CloseAll(files)
	if len(files) != 1 || d.c.Direct == nil {
		return
	}
	if peer, err := net.FileConn(files[0]); err == nil {
		d.c.Direct.Accept(d.ctx, peer)
	}
}

// ServeDirect starts to serve a direct stream and reports whether it has. If so, it closes the stream when it is done.
//
// It admits a migration by sending one byte, and only if nothing is in doubt. Otherwise the source goes through the
// node daemons, which wait for the next rexecd or explain the refusal.
func (d *Daemon) ServeDirect(connType byte, from id.Node, conn net.Conn) bool {
	arrives := connType == protocol.ConnMigration
	if arrives && (!d.nodeLink.connected() || d.procs.lease.lapsedWithin(0) || keeper.CheckDeviceNumbers() != nil) {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed || arrives && (d.retired || d.fenced != "") {
		return false
	}
	if arrives {
		d.conns.Add(1)
	}
	d.tasks.Go(func() {
		if arrives {
			defer d.conns.Add(-1)
			_, _ = conn.Write([]byte{0}) // the next read reports any error
		}
		d.migrations.Serve(connType, from, conn)
	})
	return true
}
