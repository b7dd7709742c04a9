package port

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"ssi/internal/retry"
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
}

// watch calls found with the listeners that a node of this address has, now and after each change, until ctx ends.
func (s *Service) watch(ctx context.Context, p table.Proto, own netip.Addr, found func(listeners)) {
	idle, blind := never, "events of "+p.String()
	defer s.trouble(blind, nil)
	defer s.trouble(p.String(), nil)
	ev, err := openEvents(p)
	if err != nil {
		idle = pollTime
		s.trouble(blind, fmt.Errorf("listeners of %s are looked for every %v, as the kernel does not tell of them: %w",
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
	c, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return nil, fmt.Errorf("list the listeners of %s: %w", p, err)
	}
	defer func() { _ = c.Close() }()
	state := unix.BPF_TCP_LISTEN
	if p == table.UDP {
		state = unix.BPF_TCP_CLOSE // bound, and not connected
	}
	found := listeners{}
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		request := make([]byte, 56) // struct inet_diag_req_v2
		request[0], request[1] = family, byte(p)
		binary.NativeEndian.PutUint32(request[4:], 1<<state)
		sockets, err := c.Execute(netlink.Message{Data: request,
			Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request | netlink.Dump}})
		if err != nil {
			return nil, fmt.Errorf("list the listeners of %s (modules inet_diag and %[1]s_diag): %w", p, err)
		}
		for _, m := range sockets {
			port, l, ok := parseSocket(m.Data, own)
			if old, had := found[port]; ok && (!had || better(l.bound, old.bound, own)) {
				found[port] = l
			}
		}
	}
	return found, nil
}

// better chooses between two listeners on one port: that on all addresses, else that on the node's own.
func better(a, b, own netip.Addr) bool {
	return !a.IsValid() || b.IsValid() && b != own && (a == own || a.Less(b))
}

// parseSocket reads a struct inet_diag_msg and its attributes; ok is false if other nodes cannot reach the socket.
func parseSocket(b []byte, own netip.Addr) (port uint16, l listener, ok bool) {
	const size, loopback = 72, 1 // the index of lo
	if len(b) < size || binary.NativeEndian.Uint32(b[40:]) == loopback {
		return 0, l, false
	}
	port, bound := binary.BigEndian.Uint16(b[4:]), netip.AddrFrom16([16]byte(b[8:])).Unmap()
	if b[0] == unix.AF_INET {
		bound = netip.AddrFrom4([4]byte(b[8:]))
	}
	onlyV6, cgroup := parseAttributes(b[size:])
	if bound.IsUnspecified() {
		return port, listener{cgroup: cgroup}, bound.Is4() == own.Is4() || bound.Is6() && !onlyV6
	}
	return port, listener{bound, cgroup}, bound.Is4() == own.Is4() && bound.IsGlobalUnicast()
}

func parseAttributes(b []byte) (onlyV6 bool, cgroup uint64) {
	const v6only, cgroupID = 11, 21 // INET_DIAG_SKV6ONLY, INET_DIAG_CGROUP_ID
	d, err := netlink.NewAttributeDecoder(b)
	for err == nil && d.Next() {
		switch d.Type() {
		case v6only:
			onlyV6 = d.Uint8() != 0
		case cgroupID:
			cgroup = d.Uint64()
		}
	}
	return onlyV6, cgroup
}
