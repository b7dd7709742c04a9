package port

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sockdiag"
	"ssi/internal/sockmark"
	"ssi/lvs/table"
)

const (
	// pollTime is how often the kernel is asked if it has no events, or has failed to answer.
	pollTime = 500 * time.Millisecond
	// listen(2) makes its event before the socket can be found: it is looked for again, after settleTime and then
	// after eight times as long as before, up to pollTime.
	settleTime = 4 * time.Millisecond
	never      = time.Duration(-1)
)

// listeners has one for each port.
type listeners map[uint16]listener

type listener struct {
	bound  netip.Addr // the zero one means all addresses
	cgroup uint64     // the ID of that in which it was made
	left   bool       // it is the placeholder of a listener that has just moved to another node
}

// watch calls found with the listeners that a node of this address has, now and after each change, until ctx ends.
func (s *Service) watch(ctx context.Context, p table.Proto, own netip.Addr, found func(listeners)) {
	idle, blind := never, "events of "+p.String()
	defer s.trouble(blind, nil)
	defer s.trouble(p.String(), nil)
	ev, err := openEvents(p)
	if err != nil {
		idle = pollTime
		s.trouble(blind, fmt.Errorf("polling for %s listeners every %v because kernel events are not available: %w",
			p, pollTime, err))
	}
	defer ev.close()
	var known listeners
	for next := idle; ; {
		began := time.Now()
		now, err := scan(p, own)
		s.trouble(p.String(), err)
		if err != nil {
			next = pollTime
		} else if known == nil || !maps.Equal(now, known) {
			known = now
			found(now)
		}
		// However many sockets there are and come, asking takes a tenth of the time at most.
		if retry.Pause(ctx, min(9*time.Since(began), pollTime)) != nil {
			return
		}
		switch {
		case ev.wait(ctx, next):
			next = settleTime
		case next == never || 8*next > pollTime:
			next = idle
		default:
			next *= 8
		}
	}
}

// scan asks the kernel for them: sock_diag(7).
func scan(p table.Proto, own netip.Addr) (listeners, error) {
	state := unix.BPF_TCP_LISTEN
	if p == table.UDP {
		state = unix.BPF_TCP_CLOSE // bound, and not connected
	}
	found := listeners{}
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		err := sockdiag.ListInet(family, byte(p), 1<<state, func(s sockdiag.Inet) {
			l, ok := listenerOf(s, own)
			old, had := found[s.Local.Port()]
			if ok && (!had || old.left || !l.left && better(l.bound, old.bound, own)) {
				found[s.Local.Port()] = l
			}
		})
		if err != nil {
			return nil, fmt.Errorf("list the listeners of %s (modules inet_diag and %[1]s_diag): %w", p, err)
		}
	}
	return found, nil
}

// better chooses between two listeners on one port: that on all addresses, else that on the node's own.
func better(a, b, own netip.Addr) bool {
	return !a.IsValid() || b.IsValid() && b != own && (a == own || a.Less(b))
}

// listenerOf converts a socket to a listener; ok is false if other nodes cannot reach the socket.
func listenerOf(s sockdiag.Inet, own netip.Addr) (l listener, ok bool) {
	const loopback = 1 // the index of lo
	if s.Interface == loopback {
		return l, false
	}
	bound := s.Local.Addr()
	if bound.IsUnspecified() {
		l = listener{cgroup: s.Cgroup, left: s.Mark == sockmark.Elsewhere}
		return l, bound.Is4() == own.Is4() || bound.Is6() && !s.OnlyV6
	}
	return listener{bound: bound, cgroup: s.Cgroup}, bound.Is4() == own.Is4() && bound.IsGlobalUnicast()
}
