package ics

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Apart is the first byte of a connection that another process serves, so that its data does not pass this one and it
// outlives this one. No TLS record begins with it (RFC 8446, 5.1).
const Apart = 0xcf

// ApartHandler passes such a connection on, of which nothing was read. Until it returns the peer has a place among the
// handshakes, so it waits until that is authenticated. It must end with ctx. The transport closes its own descriptor.
type ApartHandler func(ctx context.Context, c *net.TCPConn) error

// HandleApart sets the handler, before Serve. Without it such connections are refused.
func (t *Transport) HandleApart(h ApartHandler) { t.apart = h }

// handOver reports whether the connection was one for the ApartHandler.
func (t *Transport) handOver(c *conn, addr netip.Addr) bool {
	tcp, ok := c.raw.(*net.TCPConn)
	if !ok || t.apart == nil || !beginsApart(tcp) {
		return false
	}
	ctx, cancel := context.WithTimeout(t.ctx, t.limits.Handshake)
	defer cancel()
	if err := t.apart(ctx, tcp); err != nil && t.ctx.Err() == nil {
		t.refusals.log(addr, err)
	}
	c.abort(nil)
	return true
}

// beginsApart waits for the first byte, and leaves it there. What is wrong with the connection the handshake tells.
func beginsApart(c *net.TCPConn) bool {
	var first [1]byte
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Read(func(fd uintptr) bool {
			_, err := ignoreEINTR(func() (int, error) {
				n, _, err := unix.Recvfrom(int(fd), first[:], unix.MSG_PEEK)
				return n, err
			})
			return !errors.Is(err, unix.EAGAIN)
		})
	}
	return first[0] == Apart
}
