package protocol

import (
	"cmp"
	"context"
	"io"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
)

// OpenTimeout bounds opening a stream to another node, and receiving a request on it.
const OpenTimeout = 10 * time.Second

// Timeouts for ending a connection.
const (
	GraceTimeout = time.Second      // for a final message to a peer that may not be reading
	CloseTimeout = 10 * time.Second // for the caller to close after the last frame
)

// IdleTimeout is how long either side of a migration waits for more data.
const IdleTimeout = 15 * time.Second

// Opener opens bulk streams to other nodes.
type Opener interface {
	// OpenBulk opens a stream; ctx bounds only the opening. Reads and writes fail as soon as the node leaves the
	// cluster.
	OpenBulk(ctx context.Context, node id.Node, kind string, header []byte) (net.Conn, error)
}

// TimeoutConn is a connection whose reads and writes each time out after IdleTimeout.
type TimeoutConn struct{ net.Conn }

func (c TimeoutConn) Read(b []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(IdleTimeout))
	return c.Conn.Read(b)
}

func (c TimeoutConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(IdleTimeout))
	return c.Conn.Write(b)
}

// Refuse sends a failure to the peer. It always returns false, meaning that conn cannot be reused.
func Refuse(conn net.Conn, f *Failure) bool {
	_ = conn.SetWriteDeadline(time.Now().Add(GraceTimeout))
	_, _ = conn.Write(f.Frame())
	_ = conn.SetReadDeadline(time.Now().Add(GraceTimeout))
	_, _ = io.Copy(io.Discard, conn) // closing now could discard the unread failure
	return false
}

// Splice copies between rexecd and another node until both have closed. After rexecd closes, the node has GraceTimeout
// to do so.
func Splice(daemon, far net.Conn) {
	var g sync.WaitGroup
	defer g.Wait()
	GrowSendBuffer(daemon)
	g.Go(func() {
		pump(daemon, far)
		CloseWrite(daemon)
	})
	pump(far, daemon)
	CloseWrite(far)
	_ = far.SetReadDeadline(time.Now().Add(GraceTimeout))
}

// pump is io.Copy with a buffer that grows when it fills, because waking the two processes is the main cost.
func pump(to, from net.Conn) {
	const least, most = 32 << 10, 512 << 10
	for room := make([]byte, least); ; {
		n, err := from.Read(room)
		if n > 0 {
			_, failed := to.Write(room[:n])
			err = cmp.Or(err, failed)
		}
		if err != nil {
			return
		}
		if n == len(room) && n < most {
			room = make([]byte, 4*n)
		}
	}
}

// GrowSendBuffer enlarges the buffer of a connection between the node daemon and rexecd, so that writes seldom block.
func GrowSendBuffer(conn net.Conn) {
	const room = 1 << 20
	if c, is := conn.(*net.UnixConn); is {
		_ = sys.Control(c, func(fd int) error { // a failure only costs speed
			return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room)
		})
	}
}

// CloseWrite shuts down the sending side of conn, if conn supports that.
func CloseWrite(conn net.Conn) {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite() // on failure the peer sees EOF at Close
	}
}
