package tftp

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

// door is the socket of requests as the library sees it: it gives out only those that
// may become a transfer. Each of them has a place until leave.
type door struct {
	*net.UDPConn
	limits Limits
	report func(Transfer)

	mu      sync.Mutex
	active  map[netip.AddrPort]time.Time // since when
	clients map[netip.Addr]int
}

// maxFailures is how often in a row receiving may fail before the door stays shut: a
// socket that is broken fails for ever.
const maxFailures = 100

// ReadFrom waits for the next request that is let in.
func (d *door) ReadFrom(b []byte) (int, net.Addr, error) {
	buf := make([]byte, MaxRequest+1) // longer than what the library reads
	for failures := 0; ; {
		n, from, err := d.ReadFromUDPAddrPort(buf)
		if err != nil {
			if failures++; errors.Is(err, net.ErrClosed) || failures == maxFailures {
				_ = d.Close() // for those who come after
				return 0, nil, fmt.Errorf("tftp: receive: %w", err)
			}
			continue
		}
		failures = 0
		from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
		name, err := parse(buf[:n])
		if err == nil {
			err = d.enter(from)
		}
		if err == nil {
			return copy(b, buf[:n]), net.UDPAddrFromAddrPort(from), nil
		}
		var no refusal
		if errors.As(err, &no) && from.Port() != 0 {
			_, _ = d.WriteToUDPAddrPort(no.packet(), from) // the client asks again if it is lost
			d.report(Transfer{Client: from, Name: name, Err: err})
		}
	}
}

// enter makes room for a transfer. It is errNoRequest when the client has one already
// from this port: its request came twice.
func (d *door) enter(from netip.AddrPort) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	// The library says nothing of a request for which it had no socket: its place is
	// free when every transfer would have ended.
	for other, since := range d.active {
		if time.Since(since) > 2*d.limits.Total {
			d.free(other)
		}
	}
	switch {
	case !d.active[from].IsZero():
		return errNoRequest
	case d.clients[from.Addr()] >= d.limits.PerClient:
		return refusal{codeUndefined, "too many transfers for this machine; try again"}
	case len(d.active) >= d.limits.Transfers:
		return refusal{codeUndefined, "too many transfers on the server; try again"}
	}
	d.active[from] = time.Now()
	d.clients[from.Addr()]++
	return nil
}

// leave frees the place of a transfer.
func (d *door) leave(from netip.AddrPort) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.active[from].IsZero() {
		d.free(from)
	}
}

// free is called with d.mu.
func (d *door) free(from netip.AddrPort) {
	delete(d.active, from)
	if d.clients[from.Addr()]--; d.clients[from.Addr()] == 0 {
		delete(d.clients, from.Addr())
	}
}
