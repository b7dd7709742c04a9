package shared

import (
	"context"
	"os"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/ipc/relay"
)

// proxyNote describes a stored proxy. Its descriptors are the listener, unless it is for datagrams, and then the
// directory, if it has a file.
type proxyNote struct {
	Offer     []byte
	Node      id.Node
	Socket    uint32
	Dev, File uint64
	Changed   unix.Timespec
}

// inherited is what the previous daemon has left besides its proxies, until resume.
type inherited struct {
	clients   []*relay.Setup
	datagrams map[string]*relay.Link // those without a proxy
}

// store keeps a proxy, whose socket is fd, for the next daemon.
func (p *proxy) store(fd int) error {
	var fds []int
	if p.Type != unix.SOCK_DGRAM {
		fds = append(fds, fd)
	}
	if p.dir >= 0 {
		fds = append(fds, p.dir)
	}
	offer, _ := proto.Marshal(p.Offer) // it has been decoded
	return p.record.Store(proxyNote{offer, p.node, p.inode, p.file.Dev, p.file.Ino, p.file.Ctim}, fds...)
}

// restoreLink is the relay.Restorer.
func (s *Sockets) restoreLink(c relay.Call, dialed bool, restore func(relay.End)) {
	restore(relay.End{Joined: func(l *relay.Link) {
		if dialed && c.Type == unix.SOCK_DGRAM && !l.Ending() {
			s.inherited.datagrams[string(c.Address)] = l
		}
	}})
}

// restoreProxy takes over a proxy of the previous daemon.
func (s *Sockets) restoreProxy(record *relay.Record, n proxyNote, fds []int) {
	p := &proxy{far: far{new(Offer), n.Node}, record: record, inode: n.Socket, dir: -1, inherited: true,
		file: unix.Stat_t{Dev: n.Dev, Ino: n.File, Ctim: n.Changed}}
	err := proto.Unmarshal(n.Offer, p.Offer)
	name := string(p.Name)
	if p.Type == unix.SOCK_DGRAM {
		p.link = s.inherited.datagrams[name]
		delete(s.inherited.datagrams, name)
	} else if len(fds) > 0 {
		p.listener, fds = os.NewFile(uintptr(fds[0]), "proxy"), fds[1:]
	}
	if len(fds) > 0 {
		p.dir = fds[0]
	}
	if err != nil || p.link == nil && p.listener == nil {
		p.close()
		return
	}
	s.proxies[name] = p
}

// resume continues the work of the previous daemon.
func (s *Sockets) resume(ctx context.Context) {
	s.placing.Lock()
	defer s.placing.Unlock()
	for _, l := range s.inherited.datagrams {
		l.Close()
	}
	for _, client := range s.inherited.clients {
		if p := s.proxies[string(client.Call.Address)]; client.Node == 0 && p != nil {
			client.Node = p.node
		}
		if client.Node == 0 || client.End() < 0 {
			client.Close()
		} else {
			s.wg.Go(func() { s.carry(ctx, client.Node, client) })
		}
	}
	for _, p := range s.proxies {
		if p.listener != nil {
			s.wg.Go(func() { s.accept(ctx, p) })
		}
	}
	s.inherited = inherited{}
}

// unconfirmed reports whether an inherited proxy is for a node that may be alive, but is not among those whose offers
// are known.
func (s *Sockets) unconfirmed(p *proxy, heard map[id.Node]bool) bool {
	_, known := s.host.Session(p.node)
	p.inherited = p.inherited && !heard[p.node] && (!known || s.host.Life(p.node).Err() == nil)
	return p.inherited
}
