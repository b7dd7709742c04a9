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

// Quiet holds back new connections to the listeners of some processes, and waits while the processes, which still run,
// accept the others. sockets returns the descriptors of a process's sockets. Take reports any error.
//
// The members of a group are passed in one call, just before their freeze, because the timeout of a client among them
// runs until then.
func Quiet(ctx context.Context, sockets func(pid int) []int, group ...*Departure) {
	fds, substitutes := make([][]int, len(group)), make([][]int, len(group))
	for i, d := range group {
		fds[i] = sockets(d.pid)
	}
	patience := acceptTime
	for i, d := range group {
		substitutes[i] = d.holdListeners(fds[i])
		defer usock.CloseAll(substitutes[i])
		if d.Detach {
			patience = detachedAcceptTime
		}
	}
	ctx, cancel := context.WithTimeout(ctx, maxQuietTime)
	defer cancel()
	fewest, fell := math.MaxInt, time.Now()
	for range retry.Until(ctx, time.Millisecond, 10*time.Millisecond) {
		n, tables := 0, map[*guest][]entry{}
		for i, d := range group {
			n += d.pendingConnections(substitutes[i], tables)
		}
		if n < fewest {
			fewest, fell = n, time.Now()
		}
		if n == 0 || time.Since(fell) > patience {
			return
		}
	}
}

// holdListeners holds back new connections to the listeners among fds. It returns copies of those that are
// substitutes.
func (d *Departure) holdListeners(fds []int) (substitutes []int) {
	if len(fds) == 0 {
		return nil
	}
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
	return substitutes
}

// pendingConnections counts the connections that have begun and are not accepted. All those of a substitute count as
// one. tables caches the sockets of each network namespace.
func (d *Departure) pendingConnections(substitutes []int, tables map[*guest][]entry) (n int) {
	for _, fd := range substitutes {
		if sys.Events(fd, unix.POLLIN)&unix.POLLIN != 0 {
			n++
		}
	}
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
