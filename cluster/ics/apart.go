package ics

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Apart is the first byte of a connection that another process serves, so that its data does not pass this one and it
// outlives this one; other roles have the bytes below. No TLS record begins with these (RFC 8446, 5.1).
const Apart = 0xcf

// ApartHandler passes such a connection on, of which nothing was read. Until it returns the peer has a place among the
// handshakes, so it waits until that is authenticated. It must end with ctx. The transport closes its own descriptor.
type ApartHandler func(ctx context.Context, c *net.TCPConn) error

// HandleApart sets the handler for a first byte, before Serve. Without it such connections are refused.
func (t *Transport) HandleApart(first byte, h ApartHandler) { t.apart[first] = h }

// handOver reports whether the connection was one for the ApartHandler.
func (t *Transport) handOver(c *conn, addr netip.Addr) bool {
	tcp, ok := c.raw.(*net.TCPConn)
	if !ok || len(t.apart) == 0 {
		return false
	}
	handler := t.apart[firstByte(tcp)]
	if handler == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(t.ctx, t.limits.Handshake)
	defer cancel()
	if err := handler(ctx, tcp); err != nil && t.ctx.Err() == nil {
		t.refusals.log(addr, err)
	}
	c.abort(nil)
	return true
}

// firstByte waits for that, and leaves it there. What is wrong with the connection the handshake tells.
func firstByte(c *net.TCPConn) byte {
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
	return first[0]
}
