package steer

import (
	"context"
	"math"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

const (
	// acceptTime is how long Quiet waits for the number of pending connections to fall.
	acceptTime = 500 * time.Millisecond
	// detachedAcceptTime replaces acceptTime with Departure.Detach, where a refusal stops a drain.
	detachedAcceptTime = 3 * time.Second
	// maxQuietTime limits the whole wait. The target waits a little longer for the process's description.
	maxQuietTime = 10 * time.Second
)

// Quiet holds back new connections to the listeners among fds, and waits while the process, which still runs, accepts
// the others. Take reports any error.
func (d *Departure) Quiet(ctx context.Context, fds []int) {
	var substitutes []int
	var ports []uint16
	pidfd, _ := proc.OpenTask(d.pid, proc.Task(d.pid)) // fails only if it has exited
	defer func() { _ = unix.Close(pidfd) }()
	for _, fd := range fds {
		own, err := unix.PidfdGetfd(pidfd, fd, 0)
		if err != nil {
			continue
		}
		if usock.Listens(own) && d.haltForwarder(own) != nil {
			substitutes = append(substitutes, own)
			continue
		} else if usock.Listens(own) {
			_, _ = d.hold(own)
		} else if port := d.s.ownPort(own); port != 0 {
			ports = append(ports, port)
		}
		_ = unix.Close(own)
	}
	d.s.expectPorts(ports)
	defer usock.CloseAll(substitutes)
	patience := acceptTime
	if d.Detach {
		patience = detachedAcceptTime
	}
	ctx, cancel := context.WithTimeout(ctx, maxQuietTime)
	defer cancel()
	fewest, fell := math.MaxInt, time.Now()
	for range retry.Until(ctx, time.Millisecond, 10*time.Millisecond) {
		n := d.pendingConnections(substitutes)
		if n < fewest {
			fewest, fell = n, time.Now()
		}
		if n == 0 || time.Since(fell) > patience {
			return
		}
	}
}

// pendingConnections counts the connections that have begun and are not accepted. All those of a substitute count as
// one.
func (d *Departure) pendingConnections(substitutes []int) (n int) {
	for _, fd := range substitutes {
		if sys.Events(fd, unix.POLLIN)&unix.POLLIN != 0 {
			n++
		}
	}
	tables := map[*guest][]entry{}
	for _, l := range d.sockets {
		if tables[l.guest] == nil {
			tables[l.guest], _ = l.guest.space().sockets(unix.IPPROTO_TCP)
		}
		n += l.waiting()
		for _, e := range tables[l.guest] {
			if e.state == unix.BPF_TCP_SYN_RECV && e.Local.Port == l.flow.Local.Port {
				n++
			}
		}
	}
	return n
}
