package bound

import (
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/special"
	"ssi/internal/usock"
	"ssi/ipc/relay"
)

// restore is the relay.Restorer. The end of a datagram link that this node has dialed is a proxy.
func (s *sockets) restore(c relay.Call, dialed bool, restore func(relay.End)) {
	restore(relay.End{Joined: func(link *relay.Link) {
		if !dialed || c.Type != unix.SOCK_DGRAM || link.Ending() {
			return
		}
		if p, err := s.proxyFor(c); err == nil && p.link == nil { // else it serves only its connected senders
			p.home.Store(uint32(c.From))
			p.follow(link)
		}
	}})
}

// restoreListener takes over a connection-oriented proxy of the previous daemon. c.From is the socket's home.
func (s *sockets) restoreListener(record *relay.Record, c relay.Call, fds []int) {
	p, err := s.proxyFor(c)
	if err != nil || p.listener != nil {
		record.Drop()
		usock.CloseAll(fds)
		return
	}
	p.record, p.listener, p.fd = record, os.NewFile(uintptr(fds[0]), c.Name), fds[0]
	p.home.Store(uint32(c.From))
	p.as.PID = -1 // unknown
	s.inherited.listeners = append(s.inherited.listeners, p)
}

// restoreSetup takes over an attempt or an accepted connection of the previous daemon.
func (s *sockets) restoreSetup(setup *relay.Setup) {
	switch {
	case setup.Note != nil:
		s.attempts.restore(setup)
	case setup.End() >= 0:
		s.inherited.accepted = append(s.inherited.accepted, setup)
	default:
		setup.Close()
	}
}

// inherited is what the previous daemon has left, until resume.
type inherited struct {
	listeners []*proxy
	accepted  []*relay.Setup
}

// resume continues the work of the previous daemon. It needs all attempts, and must precede any change to them.
func (s *sockets) resume() {
	for _, accepted := range s.inherited.accepted {
		s.join(special.File(accepted.Call.Address), accepted)
	}
	for _, p := range s.inherited.listeners {
		s.wg.Go(p.listen)
	}
	s.inherited = inherited{}
}
