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

// openTime bounds opening a stream to another node, and receiving a request on it.
const OpenTimeout = 10 * time.Second

const (
	GraceTimeout = time.Second      // for a last message to a caller who may not read
	CloseTimeout = 10 * time.Second // for the caller to close after the last frame
)

// silentTime is how long either side of a migration waits for more data.
const IdleTimeout = 15 * time.Second

// Opener opens bulk streams to other nodes.
type Opener interface {
	// OpenBulk opens a stream; ctx bounds the opening only. Read and Write of
	// the stream fail at once when the node leaves the membership.
	OpenBulk(ctx context.Context, node id.Node, kind string, header []byte) (net.Conn, error)
}

// lively is a connection on which nothing waits for longer than silentTime.
type TimeoutConn struct{ net.Conn }

func (c TimeoutConn) Read(b []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(IdleTimeout))
	return c.Conn.Read(b)
}

func (c TimeoutConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(IdleTimeout))
	return c.Conn.Write(b)
}

// refuse tells the other side why; it returns false, for conn serves nothing more.
func Refuse(conn net.Conn, f *Failure) bool {
	_ = conn.SetWriteDeadline(time.Now().Add(GraceTimeout))
	_, _ = conn.Write(f.Frame())
	_ = conn.SetReadDeadline(time.Now().Add(GraceTimeout))
	_, _ = io.Copy(io.Discard, conn) // closing now could destroy what was not read yet
	return false
}

// splice connects the role rexecd with another node until both have closed; the latter has failTime for that.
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

// pump is io.Copy with room that grows when it is used. What costs most is to wake the processes on both sides.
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

// widen lets a connection between the two roles hold so much that who writes seldom waits.
func GrowSendBuffer(conn net.Conn) {
	const room = 1 << 20
	if c, is := conn.(*net.UnixConn); is {
		_ = sys.Control(c, func(fd int) error { // else it is slower
			return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room)
		})
	}
}

func CloseWrite(conn net.Conn) {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite() // else the other side sees the end of all
	}
}
