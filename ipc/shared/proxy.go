package shared

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay"
)

const (
	// kind is that of the links.
	kind       = "shared"
	maxDialing = 64
	// dialTime is how long the home of a socket of datagrams has to answer. bind(2) may wait for that.
	dialTime = time.Second
	// connectTime is how long an accepted client waits for the server, except in a network outage.
	connectTime = 30 * time.Second
)

// proxy has the name of another node's socket on this one.
type proxy struct {
	far
	inode     uint32
	dir       int // of its file; -1: it has none
	file      unix.Stat_t
	listener  *os.File    // nil for datagrams
	link      *relay.Link // of these
	record    *relay.Record
	inherited bool // see Sockets.unconfirmed
}

// newProxy binds one and serves it, until its close.
func (s *Sockets) newProxy(ctx context.Context, t tops, f far) (_ *proxy, err error) {
	p := &proxy{far: f, dir: -1, record: s.links.NewRecord(kind)}
	user, group := f.Owner.GetUser(), f.Owner.GetGroup()
	server := sys.Identity{PID: int(f.Pid), UID: user, EUID: user, GID: group, EGID: group}
	if f.Type == unix.SOCK_DGRAM { // before bind, because a failure would discard the datagrams that have arrived
		dialing, cancel := context.WithTimeout(ctx, dialTime)
		defer cancel()
		if p.link, err = s.links.Dial(dialing, f.node, p.call(server)); err != nil {
			return nil, err
		}
	}
	fd, err := p.bind(t)
	if err != nil {
		if p.link != nil {
			p.link.Close()
		}
		return nil, err
	}
	inode, _ := sys.Inode(fd) // it is open
	p.inode = uint32(inode)
	if f.Type == unix.SOCK_DGRAM { // who may send is up to the mode of the proxy
		err = errors.Join(p.store(fd), p.link.Join(relay.End{FD: fd}))
	} else {
		p.listener = os.NewFile(uintptr(fd), "proxy")
		if err = errors.Join(relay.Listen(server, fd, unix.SOMAXCONN), p.store(fd)); err == nil {
			s.wg.Go(func() { s.accept(ctx, p) })
		}
	}
	if err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (p *proxy) bind(t tops) (fd int, err error) {
	name := string(p.Name)
	var address unix.Sockaddr
	if !isPort(name) {
		fd, err = unix.Socket(unix.AF_UNIX, int(p.Type)|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	} else if a, _ := netip.ParseAddrPort(name); !a.Addr().IsLoopback() {
		err = unix.EINVAL
	} else if fd, address, err = socketFor(nil, a); err == nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) // it is a socket
	}
	if err != nil {
		return -1, err
	}
	switch {
	case isPath(name):
		p.dir, p.file, err = t.bind(fd, p.Offer)
	case isPort(name):
		err = unix.Bind(fd, address)
	default:
		err = usock.BindAbstract(fd, name)
	}
	if err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}

func (p *proxy) call(who sys.Identity) relay.Call {
	return relay.Call{Kind: kind, Address: p.Name, Name: string(p.Name), Type: int(p.Type), Who: who}
}

// stands reports whether clients still find it.
func (p *proxy) stands(t tops) bool {
	if p.link != nil && p.link.Ending() {
		return false
	} else if p.dir < 0 {
		return true
	}
	st, err := t.stat(string(p.Name))
	return err == nil && p.is(&st)
}

// is reports whether a file is its own. The number of that is not given out again while the socket is open.
func (p *proxy) is(st *unix.Stat_t) bool {
	return st.Dev == p.file.Dev && st.Ino == p.file.Ino && (p.Type != unix.SOCK_DGRAM || st.Ctim == p.file.Ctim)
}

// close returns when its name is free.
func (p *proxy) close() {
	if p.dir >= 0 {
		var st unix.Stat_t
		base := path.Base(string(p.Name))
		if unix.Fstatat(p.dir, base, &st, unix.AT_SYMLINK_NOFOLLOW) == nil && p.is(&st) {
			_ = unix.Unlinkat(p.dir, base, 0) // else it stays as that of a server that was killed
		}
		_ = unix.Close(p.dir)
	}
	if p.record.Drop(); p.link != nil {
		p.link.Close()
	} else if p.listener != nil {
		_ = p.listener.Close()
	}
}

// accept relays the clients of a proxy until that is closed.
func (s *Sockets) accept(ctx context.Context, p *proxy) {
	conn, err := p.listener.SyscallConn()
	for dialing := make(chan struct{}, maxDialing); err == nil; {
		var client *relay.Setup
		var failed error
		dialing <- struct{}{}
		err = conn.Read(func(listener uintptr) bool {
			client, failed = s.links.Accept(int(listener), p.call(relay.Nobody()))
			return !errors.Is(failed, unix.EAGAIN)
		})
		if err == nil && failed == nil {
			s.wg.Go(func() {
				s.carry(ctx, p.node, client)
				<-dialing
			})
		} else if <-dialing; err == nil {
			err = retry.Pause(ctx, 10*time.Millisecond) // there may be descriptors again
		}
	}
}

// carry joins a client with the server, or closes its connection.
func (s *Sockets) carry(ctx context.Context, server id.Node, client *relay.Setup) {
	client.Call.Who = clientOf(client.End(), string(client.Call.Address))
	dialing, cancel := s.host.WithTimeout(iod.ThroughOutages(ctx), connectTime)
	defer cancel()
	link, err := client.Dial(dialing, server)
	if err == nil {
		err = client.Join(link, relay.End{})
	} else if ctx.Err() == nil { // else the next daemon continues
		client.Close()
	}
	if err != nil {
		s.host.Log.Debug("refused a client of a shared socket", "op", "sockets", "err", err)
	}
}

// clientOf is who has made a connection; nobody if that is not known.
func clientOf(fd int, name string) sys.Identity {
	if usock.Abstract(name) || isPath(name) {
		who, _ := relay.PeerOf(fd)
		return who
	}
	who := sys.Identity{UID: nobody, EUID: nobody, GID: nobody, EGID: nobody}
	peer, _ := unix.Getpeername(fd)
	if user, ok := userOf(addrPort(peer), netip.MustParseAddrPort(name)); ok { // it was bound
		who.UID, who.EUID = user, user
	}
	return who
}

func addrPort(a unix.Sockaddr) netip.AddrPort {
	switch a := a.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port))
	}
	return netip.AddrPort{}
}
