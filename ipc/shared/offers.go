package shared

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/rate"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay"
)

const (
	maxOffers, maxUserOffers = 1024, 128
	// nobody is the user and the group of who is not known (overflowuid in proc_sys_kernel(5)).
	nobody = 65534
	// bindTime is how long the kernel may take to execute an intercepted bind(2).
	bindTime = 2 * time.Second
)

// survey is what a round has found on this node.
type survey struct {
	offers   map[string]*Offer
	taken    map[string]bool // the subjects of all its sockets, offered or not
	inodes   map[uint32]bool
	omitted  int  // offers over the limits
	expected bool // a socket is bound to a shared path but does not listen yet
}

// look finds the sockets to offer, skipping proxies. listeners has the callers of bind(2), and owner finds the process
// that listens on a socket.
func look(rs rules, t tops, listeners map[uint32]*Listener, proxies map[uint32]bool,
	owner func(inode uint32, binder *Listener) *Listener) (survey, error) {
	v := survey{offers: map[string]*Offer{}, taken: map[string]bool{}, inodes: map[uint32]bool{}}
	files := map[string]unix.Stat_t{}
	for _, r := range rs.all() {
		if !r.Shared || !isPath(r.Name) {
			continue
		}
		for _, name := range t.glob(r.Name) {
			if st, err := t.stat(name); err == nil && isSocket(&st) && len(name) <= maxName {
				files[name] = st
			}
		}
	}
	var sockets, ports []socket
	var err, failed error
	if len(files) > 0 || len(listeners) > 0 || rs.asked(usock.Abstract) {
		sockets, err = scanUnix(rs.asked(usock.Abstract) || rs.asked(isPath))
	}
	if rs.asked(isPort) {
		ports, failed = scanTCP()
	}
	all := slices.DeleteFunc(append(sockets, ports...), func(k socket) bool { return proxies[k.inode] })
	slices.SortFunc(all, func(a, b socket) int { return int(a.inode) - int(b.inode) }) // the eldest are in the limits
	users := map[uint32]int{}
	for _, k := range all {
		v.inodes[k.inode] = true
		l := listeners[k.inode]
		for _, o := range k.offers(t, files) {
			name := string(o.Name)
			v.taken[subject(name)] = true
			switch announced := l != nil && usock.Abstract(name); {
			case l.GetPrivate(), !rs.shares(name, announced), v.offers[name] != nil:
			case !k.serves && !announced:
				v.expected = true
			case len(v.offers) >= rate.Available(k.user, maxOffers), k.user != 0 && users[k.user] >= maxUserOffers:
				v.omitted++
			default:
				server := l
				if k.serves && k.kind != unix.SOCK_DGRAM {
					server = owner(k.inode, l)
				}
				if !server.GetPrivate() {
					o.Pid, o.Owner = server.GetPid(), cmp.Or(o.Owner, server.GetOwner(),
						&Owner{User: k.user, Group: nobody})
					v.offers[name] = o
					users[k.user]++
				}
			}
		}
	}
	return v, errors.Join(err, failed)
}

// offers returns an offer for each name of a socket. Only the offer of a path has an owner yet: that of its file.
func (k *socket) offers(t tops, files map[string]unix.Stat_t) (all []*Offer) {
	add := func(name string, owner *Owner, directories []*Owner) {
		all = append(all, &Offer{Name: []byte(name), Type: k.kind, Owner: owner, Directories: directories})
	}
	switch {
	case k.name == "":
		for _, name := range k.loopback() {
			add(name, nil, nil)
		}
	case usock.Abstract(k.name):
		add(k.name, nil, nil)
	default:
		for name, st := range files {
			if !k.boundTo(name, &st) {
				continue
			}
			if directories, err := t.directories(name); err == nil {
				add(name, ownerOf(&st), directories)
			}
		}
	}
	return all
}

func sorted(offers map[string]*Offer) (list []*Offer) {
	for _, name := range slices.Sorted(maps.Keys(offers)) {
		list = append(list, offers[name])
	}
	return list
}

// connect is the relay.Dialer: it connects to an offered socket as the client. That has seen its connect(2) succeed,
// so it waits for room in the backlog, and for listen(2) on an abstract name.
func (s *Sockets) connect(ctx context.Context, c relay.Call) (end relay.End, err error) {
	s.await(ctx, func() bool { return s.published != nil }) // other nodes have the offers of an earlier life
	name := string(c.Address)
	for range retry.Until(ctx, 200*time.Microsecond, 20*time.Millisecond) {
		s.mu.Lock()
		o, t := s.offers[name], s.tops
		s.mu.Unlock()
		if o == nil {
			return end, unix.ECONNREFUSED
		}
		end.FD, err = connect(ctx, t, name, c)
		if refused := errors.Is(err, unix.ECONNREFUSED); refused || errors.Is(err, unix.ENOENT) {
			s.poke()
			if refused && usock.Abstract(name) {
				continue
			}
		}
		if !errors.Is(err, unix.EAGAIN) {
			return end, err
		}
	}
	return end, unix.ETIMEDOUT
}

func connect(ctx context.Context, t tops, name string, c relay.Call) (fd int, err error) {
	who := sys.Credentials{UID: c.Who.EUID, GID: c.Who.EGID, Groups: c.Who.Groups}
	if usock.Abstract(name) {
		return relay.Connect(c, name)
	} else if isPort(name) {
		return connectTCP(ctx, c.Setup, who, netip.MustParseAddrPort(name)) // it is an offer of this node
	}
	var file int
	if err = sys.As(who, func() (err error) { // its directories may be less open here
		file, err = t.open(name)
		return err
	}); err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(file) }()
	if c.Who.EUID == 0 { // its own kernel has judged it by the proxy's mode, and its capabilities
		c.Who.Caps = overrule
	}
	return relay.Connect(c, relay.PathOf(file))
}

// connectTCP makes a connection that belongs to the client's user, as ident and rules of netfilter may ask.
func connectTCP(ctx context.Context, setup *relay.Setup, who sys.Credentials, to netip.AddrPort) (int, error) {
	fd, address, err := socketFor(setup, to)
	if err != nil {
		return -1, err
	}
	if err = unix.Fchown(fd, int(who.UID), int(who.GID)); err == nil {
		err = unix.Connect(fd, address)
	}
	for (errors.Is(err, unix.EINPROGRESS) || errors.Is(err, unix.EALREADY)) && ctx.Err() == nil {
		if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, 100); n > 0 {
			err = unix.Connect(fd, address)
		}
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// socketFor makes a socket of TCP for an address. setup may be nil.
func socketFor(setup *relay.Setup, a netip.AddrPort) (fd int, address unix.Sockaddr, err error) {
	family := unix.AF_INET6
	if address = (&unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}); a.Addr().Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	fd, err = setup.Socket(family, unix.SOCK_STREAM)
	return fd, address, err
}
