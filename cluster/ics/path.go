package ics

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// smallSegment is a TCP segment size whose packets fit in 576 bytes, the datagram size that RFC 791 guarantees.
	smallSegment = 512
	// echoStream returns the echoSize bytes that it receives. That is more than a jumbo frame.
	echoStream, echoSize = "ics.Echo", 16 << 10
	// pathInterval is the minimum time between two checks of a path.
	pathInterval = 2 * time.Second
)

type smallPacketsKey struct{}

// WithSmallPackets returns a context that tells DialTCP whether to limit the size of packets.
func WithSmallPackets(ctx context.Context, small bool) context.Context {
	return context.WithValue(ctx, smallPacketsKey{}, small)
}

// DialTCP connects to addr. The limit of WithSmallPackets applies to both directions, because the SYN announces it.
func DialTCP(ctx context.Context, addr string) (net.Conn, error) {
	var d net.Dialer
	if small, _ := ctx.Value(smallPacketsKey{}).(bool); small {
		d.Control = func(_, _ string, c syscall.RawConn) error {
			return c.Control(func(fd uintptr) { // on failure, the connection still works on a healthy path
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, smallSegment)
			})
		}
	}
	return d.DialContext(ctx, "tcp", addr)
}

// Narrow returns the peers, in ascending order, whose paths are known to drop large packets.
func (t *Transport) Narrow() (nodes []id.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for n, p := range t.peers {
		if p.narrow.Load() {
			nodes = append(nodes, n)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// CheckPath starts to test whether the path to a member drops large packets, unless a test is running. The test
// repeats for as long as it does.
func (t *Transport) CheckPath(n id.Node) {
	p := t.peerOf(n)
	if p == nil || n == t.cfg.Self || p.checking.Swap(true) {
		return
	}
	t.spawn(func() {
		defer p.checking.Store(false)
		for {
			narrow := p.life.Load().Member && isNarrow(p.narrow.Load(), t.limits.DialTimeout, p.echo)
			if was := p.narrow.Swap(narrow); narrow && !was {
				t.cfg.Log.Warn("the network drops large packets; using small ones", "op", "dial", "peer", n)
				p.kick()
			}
			if retry.Pause(t.ctx, pathInterval) != nil || !narrow {
				return
			}
		}
	})
}

// isNarrow decides whether a path drops large packets. Successes with small packets must alternate with timeouts of
// large ones, which an outage does not explain. They must take at most half of the timeout, because a busy peer that
// needs nearly all of it produces the same sequence by chance.
func isNarrow(was bool, timeout time.Duration, echo func(small bool) error) bool {
	if was {
		return echo(false) != nil
	}
	for range 2 {
		if !timedOut(echo(false)) {
			return false
		}
		if start := time.Now(); echo(true) != nil || time.Since(start) > timeout/2 {
			return false
		}
	}
	return true
}

func timedOut(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) ||
		errors.Is(err, unix.ETIMEDOUT)
}

// echo sends data to the peer and back on a new connection.
func (p *peer) echo(small bool) error {
	deadline := time.Now().Add(p.t.limits.DialTimeout)
	c, err := p.t.establish(WithSmallPackets(p.t.ctx, small), p, protoBulk, hello{name: echoStream})
	if err != nil {
		return err
	}
	defer c.abort(nil)
	_ = c.SetDeadline(deadline) // Write fails too
	data := make([]byte, echoSize)
	if _, err = c.Write(data); err == nil {
		_, err = io.ReadFull(c, data)
	}
	return err
}

func (t *Transport) serveEcho(_ context.Context, _ Remote, _ []byte, s Stream) {
	_ = s.SetDeadline(time.Now().Add(t.limits.DialTimeout))
	_, _ = io.CopyN(s, s, echoSize) // the peer notices errors
}

// dial is establish with the packet size that suits the path. Messages always use small packets, because a lease would
// expire before the path is tested.
func (t *Transport) dial(ctx context.Context, p *peer, proto string, h hello) (*conn, error) {
	c, err := t.establish(WithSmallPackets(ctx, proto == protoRaft || p.narrow.Load()), p, proto, h)
	if proto != protoRaft && timedOut(err) {
		t.CheckPath(p.node)
	}
	return c, err
}
