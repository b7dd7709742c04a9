package steer

import (
	"context"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sockmark"
	"ssi/vproc/socket"
)

// A drain moves a server before the jobs that may connect to it at 127.0.0.1. Meanwhile the source holds the server's
// ports and ignores SYNs, so a client waits instead of being refused. Its socket can then migrate to the server's
// node, where it connects. See docs/decisions/0108-detached-sockets.md.

// maxHoldTime is how long a port is held if ReleasePorts is never called.
const maxHoldTime = 5 * time.Minute

// heldPort stands for a detached listener that has left.
type heldPort struct {
	guard *os.File
	to    id.Node
	stop  context.CancelFunc // ends the goroutine that waits for maxHoldTime
}

// guardPort returns a listener that ignores SYNs, or nil. It must be called before the program's listener is closed.
func (s *Steering) guardPort(f flow) *os.File {
	fd, err := socket.Guard(f.Local.addrPort())
	if err != nil {
		s.c.Log.Warn("clients may be refused while a listener moves", "op", "steer", "port", f.Local.Port, "err", err)
		return nil
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, sockmark.Elsewhere) // Guard needs the same capability
	return os.NewFile(uintptr(fd), "placeholder")
}

// holdPort holds the port of a listener that has left for a node. The lock is held.
func (s *Steering) holdPort(f flow, to id.Node) {
	if !f.detachable() || s.heldPorts[f] != nil {
		return
	}
	guard := s.guardPort(f)
	if guard == nil {
		return
	}
	ctx, stop := context.WithCancel(s.ctx)
	held := &heldPort{guard, to, stop}
	s.heldPorts[f] = held
	s.wg.Go(func() {
		_ = retry.Pause(ctx, maxHoldTime) // the port is released, or the daemon ends
		s.mu.Lock()
		defer s.mu.Unlock()
		s.releasePorts(func(f flow) bool { return s.heldPorts[f] == held })
	})
}

// ReleasePorts frees the ports that are held for Departure.HoldPorts.
func (s *Steering) ReleasePorts() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.releasePorts(func(flow) bool { return true })
}

// releasePorts frees some of the held ports. The lock is held.
func (s *Steering) releasePorts(selected func(flow) bool) {
	for f, held := range s.heldPorts {
		if selected(f) {
			held.stop()
			_ = held.guard.Close()
			delete(s.heldPorts, f)
		}
	}
}

// followsListener reports whether a connecting socket migrates to the node to which its listener has gone.
func (d *Departure) followsListener(client flow) bool {
	d.s.mu.Lock()
	defer d.s.mu.Unlock()
	return slices.ContainsFunc(client.reversed().bound(), func(f flow) bool {
		held := d.s.heldPorts[f]
		return held != nil && held.to == d.to
	})
}
