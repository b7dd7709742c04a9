package rexec

import (
	"context"
	"net"

	"ssi/internal/id"
)

// Packets is the kind of the bulk streams that are the tunnels of package steer, between two roles rexecd.
const Packets = "rexec.packets"

// HandlePackets serves a stream of kind Packets.
func (s *Server) HandlePackets(from id.Node, conn net.Conn) {
	s.daemon.join(ConnGuestTunnel, from, conn)
}

// tunnel makes the one that rexecd has asked for, unless it is under way, and returns when it has ended.
func (c *control) tunnel(owner id.Node) {
	c.mu.Lock()
	there := c.tunnels[owner]
	c.tunnels[owner] = true
	c.mu.Unlock()
	if there {
		return
	}
	ctx, cancel := context.WithTimeout(c.s.ctx, OpenTimeout)
	defer cancel()
	if conn, err := c.s.c.Peers.OpenBulk(ctx, owner, Packets, nil); err == nil { // else it asks again
		c.join(ConnOwnerTunnel, owner, conn)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.tunnels, owner)
}

// join connects a tunnel with rexecd until it ends, and closes it.
func (c *control) join(what byte, node id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	daemon, err := c.dial(what, node)
	if err != nil {
		return
	}
	defer func() { _ = daemon.Close() }()
	defer context.AfterFunc(c.s.ctx, func() { _ = daemon.Close() })()
	Splice(daemon, conn)
}
