package socket

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sockdiag"
	"ssi/internal/usock"
)

// Backlog is a TCP listener of a job, and the connections that it has not accepted. They can migrate if each is a
// loopback connection whose client is in the job, or has closed without data. Such a client can connect again; see
// Requeue.
type Backlog struct {
	Listener uint64 // its inode

	address netip.AddrPort
	queued  []queued // in no order
	refusal error
	bytes   int // in the queues of both ends
}

// queued is a connection of a Backlog.
type queued struct {
	client, server netip.AddrPort
	open           func() (int, error) // of the client; nil if that is closed
}

// backlogs is the part of a Web for TCP.
type backlogs struct {
	inet    map[uint64]func() (int, error) // see Web.Add
	waiting []*Backlog
	byInode map[uint64]*Backlog // of listeners and clients
}

func errWaiting(why string) error {
	return fmt.Errorf("connections are waiting to be accepted%s; %w", why, ErrBusy)
}

func (w *backlogs) addInet(fd int, inode uint64, open func() (int, error)) {
	if w.inet == nil {
		w.inet, w.byInode = map[uint64]func() (int, error){}, map[uint64]*Backlog{}
	}
	if w.inet[inode] = open; usock.Listens(fd) && Waiting(fd) > 0 {
		name, _ := unix.Getsockname(fd) // it is a listener
		w.waiting = append(w.waiting, &Backlog{Listener: inode, address: unmapped(AddrOf(name))})
	}
}

func unmapped(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()) }

// Backlog returns that of a listener or of a client, or nil.
func (w *Web) Backlog(inode uint64) *Backlog {
	if w == nil {
		return nil
	}
	return w.byInode[inode]
}

// findBacklogs finds the connections of the listeners, and their clients.
func (w *backlogs) findBacklogs() error {
	if len(w.waiting) == 0 {
		return nil
	}
	var all []sockdiag.Inet
	ends := map[[2]netip.AddrPort]sockdiag.Inet{}
	add := func(s sockdiag.Inet) { all, ends[[2]netip.AddrPort{s.Local, s.Remote}] = append(all, s), s }
	if err := sockdiag.ListInet(unix.AF_INET, unix.IPPROTO_TCP, ^uint32(0), add); err != nil {
		return err
	}
	_ = sockdiag.ListInet(unix.AF_INET6, unix.IPPROTO_TCP, ^uint32(0), add) // a machine may do without IPv6
	for _, b := range w.waiting {
		w.byInode[b.Listener] = b
		for _, s := range all {
			unaccepted := s.Inode == 0 && (s.State == unix.BPF_TCP_ESTABLISHED || s.State == unix.BPF_TCP_CLOSE_WAIT)
			if unaccepted && b.takes(s.Local, all) {
				b.refusal = cmp.Or(b.refusal, w.addQueued(b, s, ends[[2]netip.AddrPort{s.Remote, s.Local}]))
			}
		}
	}
	return nil
}

// takes reports whether the listener is among those that the kernel prefers for a connection to an address.
func (b *Backlog) takes(to netip.AddrPort, all []sockdiag.Inet) bool {
	if to.Port() != b.address.Port() {
		return false
	}
	rank := func(l sockdiag.Inet) int {
		switch a := l.Local.Addr(); {
		case l.State != unix.BPF_TCP_LISTEN || l.Local.Port() != to.Port():
		case a == to.Addr():
			return 3
		case a.IsUnspecified() && a.Is4() == to.Addr().Is4():
			return 2
		case a.IsUnspecified() && a.Is6() && !l.OnlyV6:
			return 1
		}
		return 0
	}
	own := slices.IndexFunc(all, func(l sockdiag.Inet) bool { return uint64(l.Inode) == b.Listener })
	if own < 0 {
		return false
	}
	mine := rank(all[own])
	return mine > 0 && !slices.ContainsFunc(all, func(l sockdiag.Inet) bool { return rank(l) > mine })
}

// addQueued adds a connection by its two ends. client is zero if the node lacks it.
func (w *backlogs) addQueued(b *Backlog, server, client sockdiag.Inet) error {
	q := queued{client: server.Remote, server: server.Local, open: w.inet[uint64(client.Inode)]}
	closed := client.Inode == 0 && (client.State != 0 || server.State == unix.BPF_TCP_CLOSE_WAIT)
	switch {
	case !q.client.Addr().IsLoopback() || !q.server.Addr().IsLoopback():
		return errWaiting(fmt.Sprintf(", and the one from %v is no loopback connection", q.client))
	case q.open == nil && !closed:
		return errWaiting(fmt.Sprintf(", and the client at %v is outside the job", q.client))
	case q.open == nil && (server.State != unix.BPF_TCP_CLOSE_WAIT || server.Queued > 1): // the FIN counts
		// If a crash lost its data, nobody would get an error.
		return errWaiting(fmt.Sprintf(", and the client at %v has sent data and closed its socket", q.client))
	case q.open != nil:
		w.byInode[uint64(client.Inode)] = b
	}
	b.queued, b.bytes = append(b.queued, q), b.bytes+int(server.Queued)+int(client.Queued)
	return nil
}

// check fails unless the connections can be made again in the same listener, whose state is s. spare is the inode of
// its shadow, or 0.
func (b *Backlog) check(fd int, s *State, spare uint64) error {
	rivals := false
	err := sockdiag.ListInet(uint8(s.Family), unix.IPPROTO_TCP, 1<<unix.BPF_TCP_LISTEN, func(l sockdiag.Inet) {
		rivals = rivals || l.Local == b.address && uint64(l.Inode) != b.Listener && uint64(l.Inode) != spare
	})
	switch {
	case b.refusal != nil || err != nil:
		return cmp.Or(b.refusal, err)
	case rivals:
		return errWaiting(" at an address with several listeners")
	case b.bytes > maxQueue:
		return errWaiting(fmt.Sprintf(" with more than %d MiB", maxQueue>>20))
	case find(s.Options, unix.SOL_SOCKET, filterOption) != nil:
		return errWaiting(" by a listener with a filter")
	case Waiting(fd) != len(b.queued), // one has been reset, or has just arrived
		s.Multipath && slices.ContainsFunc(b.queued, func(q queued) bool { return q.open == nil }): // it may be MPTCP
		return errWaiting("")
	}
	return nil
}
