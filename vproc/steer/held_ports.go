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

// The source holds the port of a detached listener for a while and ignores SYNs, so that two kinds of clients wait
// instead of being refused.
//
// Those of a virtual address repeat their SYNs, which reach the new node once the director knows of it.
//
// A drain moves a server before the jobs that may connect to it at 127.0.0.1. The connecting socket of such a job
// migrates to the server's node, and connects there. See docs/decisions/0108-detached-sockets.md.
//
// The methods of this file require Steering.mu, unless they are exported or say otherwise.

const (
	// directorTime is how long a port is held while the director learns of the listener's new node.
	directorTime = 3 * time.Second
	// maxHoldTime is how long a port is held for other jobs if ReleasePorts is never called.
	maxHoldTime = 5 * time.Minute
)

// heldPort stands for a detached listener that has left.
type heldPort struct {
	guard *os.File
	to    id.Node
	stop  context.CancelFunc // ends expireHold

	forDirector, forJobs bool // the port is freed when both are false
}

// holdPort holds the port of a listener that has left, if anybody needs that. The listener must still be open.
func (d *Departure) holdPort(f flow) {
	s := d.s
	held := &heldPort{to: d.to, forJobs: d.HoldPorts && f.detachable(),
		forDirector: f.Local.addr().IsUnspecified() && len(virtualAddresses()) > 0}
	if !held.forDirector && !held.forJobs || s.heldPorts[f] != nil {
		return
	}
	fd, err := socket.Guard(f.Local.addrPort())
	if err != nil {
		s.c.Log.Warn("clients may be refused while a listener moves", "op", "steer", "port", f.Local.Port, "err", err)
		return
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, sockmark.Elsewhere) // Guard needs the same capability
	ctx, stop := context.WithCancel(s.ctx)
	held.guard, held.stop, s.heldPorts[f] = os.NewFile(uintptr(fd), "placeholder"), stop, held
	s.wg.Go(func() { s.expireHold(ctx, held) })
}

// expireHold ends the reasons for holding a port, each at its time or when ctx ends. It takes the lock.
func (s *Steering) expireHold(ctx context.Context, held *heldPort) {
	end := func(reason *bool, after time.Duration) {
		_ = retry.Pause(ctx, after) // the port was freed, or the daemon ends
		s.mu.Lock()
		defer s.mu.Unlock()
		*reason = false
		s.freeUnneededPorts()
	}
	end(&held.forDirector, directorTime)
	end(&held.forJobs, maxHoldTime-directorTime)
}

// ReleasePorts ends the effect of Departure.HoldPorts.
func (s *Steering) ReleasePorts() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, held := range s.heldPorts {
		held.forJobs = false
	}
	s.freeUnneededPorts()
}

// freePort frees a port for a listener that arrives.
func (s *Steering) freePort(port uint16) {
	for f, held := range s.heldPorts {
		if f.Local.Port == port {
			held.forDirector, held.forJobs = false, false
		}
	}
	s.freeUnneededPorts()
}

func (s *Steering) freeUnneededPorts() {
	for f, held := range s.heldPorts {
		if !held.forDirector && !held.forJobs {
			held.stop()
			_ = held.guard.Close()
			delete(s.heldPorts, f)
		}
	}
}

// holdsPortForDirector reports whether the director may still send new clients of a listener to this node.
func (s *Steering) holdsPortForDirector() bool {
	for _, held := range s.heldPorts {
		if held.forDirector {
			return true
		}
	}
	return false
}

// followsListener reports whether a connecting socket migrates to the node to which its listener has gone. It takes
// the lock.
func (d *Departure) followsListener(client flow) bool {
	d.s.mu.Lock()
	defer d.s.mu.Unlock()
	return slices.ContainsFunc(client.reversed().bound(), func(f flow) bool {
		held := d.s.heldPorts[f]
		return held != nil && held.to == d.to
	})
}
