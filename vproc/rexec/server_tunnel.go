package rexec

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/protocol"
)

// Packets is the kind of bulk stream that carries a tunnel of package steer between two rexecd daemons.
const Packets = "rexec.packets"

// HandlePackets serves a stream of kind Packets.
func (s *Server) HandlePackets(from id.Node, conn net.Conn) {
	s.daemon.join(protocol.ConnGuestTunnel, from, conn)
}

// tunnel opens a packet tunnel for rexecd, unless one exists, and serves it until it ends.
func (c *control) tunnel(owner id.Node) {
	c.mu.Lock()
	there := c.tunnels[owner]
	c.tunnels[owner] = true
	c.mu.Unlock()
	if there {
		return
	}
	ctx, cancel := context.WithTimeout(c.s.ctx, protocol.OpenTimeout)
	defer cancel()
	if conn, err := c.s.c.Peers.OpenBulk(ctx, owner, Packets, nil); err == nil { // on failure rexecd asks again
		c.join(protocol.ConnOwnerTunnel, owner, conn)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.tunnels, owner)
}

// join splices a stream to rexecd until it ends, and then closes it.
func (c *control) join(what byte, node id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	daemon, err := c.dial(what, node)
	if err != nil {
		return
	}
	defer func() { _ = daemon.Close() }()
	defer context.AfterFunc(c.s.ctx, func() { _ = daemon.Close() })()
	protocol.Splice(daemon, conn)
}

// HandleMoves passes an incoming migration stream to rexecd.
func (s *Server) HandleMoves(ctx context.Context, from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	f := &forward{conn}
	if failure := s.enter(ctx, f, from, &s.streams); failure != nil {
		protocol.Refuse(conn, failure)
		return
	}
	defer s.leave(f, &s.streams)
	if err := keeper.CheckDeviceNumbers(); err != nil {
		protocol.Refuse(conn, protocol.Failf(errno.Unavailable, s.c.Node, "%w; see `ssi status`", err))
		return
	}
	var home [2]byte // the start of the stream
	if s.c.Drained != nil && s.c.Drained() != "" {
		// A drain gathers the node's own processes before it migrates their jobs.
		_, err := io.ReadFull(protocol.TimeoutConn{Conn: conn}, home[:])
		if err != nil || id.Node(binary.BigEndian.Uint16(home[:])) != s.c.Node {
			protocol.Refuse(conn, protocol.Failf(errno.Unavailable, s.c.Node, "%s", s.c.Drained()))
			return
		}
		_ = conn.SetReadDeadline(time.Time{})
	}
	daemon, err := s.daemon.dial(protocol.ConnMigration, from)
	if err != nil {
		protocol.Refuse(conn, protocol.Failf(errno.Unavailable, s.c.Node, "rexecd is not responding: %w", err))
		return
	}
	defer func() { _ = daemon.Close() }()
	if home != [2]byte{} {
		_, _ = daemon.Write(home[:]) // Splice notices any error
	}
	protocol.Splice(daemon, conn)
}

// HandlePages serves a stream of kind Pages.
func (s *Server) HandlePages(from id.Node, conn net.Conn) {
	s.daemon.join(protocol.ConnPageServer, from, conn)
}

// openPages opens a page stream for rexecd and serves it until it ends.
func (c *control) openPages(origin id.Node) {
	ctx, cancel := context.WithTimeout(c.s.ctx, protocol.OpenTimeout)
	defer cancel()
	if conn, err := c.s.c.Peers.OpenBulk(ctx, origin, migrate.BulkPages, nil); err == nil {
		// on failure rexecd asks again
		c.join(protocol.ConnPageClient, origin, conn)
	}
}
