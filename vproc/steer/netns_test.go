package steer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/vproc/socket"
)

// A guests' namespace has its own socket tables, but the limits of an ordinary namespace.
func TestOwnSocketTables(t *testing.T) {
	read := func(names ...string) (values []string) {
		for _, name := range names {
			text, _ := os.ReadFile("/proc/sys/net/ipv4/" + name)
			values = append(values, strings.TrimSpace(string(text)))
		}
		return values
	}
	inNewNetwork(t, func() error {
		limits := strings.Join(read("tcp_max_syn_backlog", "tcp_max_tw_buckets"), " ")
		creator, err := unshareNetwork()
		_ = creator.Close()
		got := read("tcp_ehash_entries", "udp_hash_entries", "tcp_max_syn_backlog", "tcp_max_tw_buckets")
		if want := "8192 1024 " + limits; strings.Join(got, " ") != want { // the size of a shared table is negative
			t.Errorf("the settings are %v, want %s", got, want)
		}
		return err
	})
}

// The end of a process causes a report only if that could release something.
func TestEndedReportsOnlyForSockets(t *testing.T) {
	f := flow{Protocol: unix.IPPROTO_UDP, Local: numberedEndpoint(1)}
	for i, g := range []*guest{{}, {claimed: map[flow]bool{f: true}}, {arrived: []entry{{flow: f}}}, {listing: true}} {
		s := New(Config{})
		s.guests[1], g.urgent = g, make(chan struct{}, 1)
		if s.Ended(); len(g.urgent) != min(i, 1) {
			t.Errorf("guest %d: %d reports are wanted", i, len(g.urgent))
		}
	}
}

// twoNodes is an owner and a host in the test's network namespace, joined by a tunnel.
type twoNodes struct {
	t           *testing.T
	owner, host *Steering
}

func newTwoNodes(t *testing.T) *twoNodes {
	testkit.Must(t, shell("ip link set lo up; ip addr add 10.1.0.1 dev lo; ip addr add fd00::1 dev lo nodad"))
	n := &twoNodes{t: t}
	config := func(node id.Node) Config {
		c := Config{Node: node, Log: slog.New(slog.DiscardHandler), Connect: func(id.Node) {}}
		c.Leaving.Dir = t.TempDir()
		return c
	}
	n.owner, n.host = New(config(1)), New(config(2))
	t.Cleanup(func() { n.host.Close(); n.owner.Close() })
	return n
}

func quiet(d *Departure, fds ...int) { Quiet(context.Background(), func(int) []int { return fds }, d) }

// move migrates sockets, and closes the old ones.
func (n *twoNodes) move(from, to *Steering, fds []int) (moved []int) {
	d, err := from.Depart(os.Getpid(), 0)
	testkit.Must(n.t, err)
	quiet(d, fds...)
	a := to.Arrive(0)
	for _, fd := range fds {
		description, err := d.Take(fd, true, false)
		testkit.Must(n.t, err)
		own, err := a.Reopen(description)
		testkit.Must(n.t, errors.Join(err, unix.Close(fd)))
		moved = append(moved, own)
	}
	testkit.Must(n.t, CheckGroup(d))
	d.End(true)
	a.End(true)
	if to == n.host {
		n.openTunnel()
	}
	return moved
}

// openTunnel connects the host to the owner, unless it is connected.
func (n *twoNodes) openTunnel() {
	n.host.mu.Lock()
	defer n.host.mu.Unlock()
	if g := n.host.guests[1]; g != nil && g.connected() {
		return
	}
	near, far := net.Pipe()
	owner, host := n.owner, n.host
	owner.wg.Go(func() { owner.ServeGuests(2, near) })
	host.wg.Go(func() { host.ServeOwner(1, far) })
}

// connect returns a socket and its peer. It calls set first.
func (n *twoNodes) connect(address string, set func(fd int)) (int, net.Conn) {
	l, err := net.Listen("tcp", net.JoinHostPort(address, "0"))
	testkit.Must(n.t, err)
	defer l.Close()
	to, family := netip.MustParseAddrPort(l.Addr().String()), unix.AF_INET6
	if to.Addr().Is4() {
		family = unix.AF_INET
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	testkit.Must(n.t, err)
	set(fd)
	testkit.Must(n.t, unix.Connect(fd, socket.SockaddrOf(to)))
	peer, err := l.Accept()
	testkit.Must(n.t, err)
	n.t.Cleanup(func() { peer.Close() })
	return fd, peer
}

// Large packets reach a guest from every kind of address, and its own reach the peer.
func TestLargePackets(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	var fds []int
	var peers []net.Conn
	for _, address := range []string{"127.0.0.1", "10.1.0.1", "::1"} {
		for _, size := range []int{0, 1000} {
			fd, peer := n.connect(address, func(fd int) {
				testkit.Must(t, unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_MAXSEG, size))
			})
			fds, peers = append(fds, fd), append(peers, peer)
		}
	}
	data := bytes.Repeat([]byte("0123456"), 1<<18)
	fds = n.move(n.owner, n.host, fds)
	testkit.Must(t, n.host.guests[1].do(func() error { // a namespace inherits this from the machine
		return os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("1"), 0)
	}))
	for i, fd := range fds {
		testkit.Must(t, unix.SetNonblock(fd, true))
		guest := os.NewFile(uintptr(fd), "guest")
		testkit.Must(t, errors.Join(guest.SetDeadline(time.Now().Add(30*time.Second)),
			peers[i].SetDeadline(time.Now().Add(30*time.Second))))
		go io.CopyN(struct{ io.Writer }{guest}, struct{ io.Reader }{guest}, int64(len(data)))
		go peers[i].Write(data)
		got := make([]byte, len(data))
		if size, err := io.ReadFull(peers[i], got); err != nil || !bytes.Equal(got, data) {
			t.Fatalf("connection %d: %d bytes have returned: %v", i, size, err)
		}
		guest.Close()
	}
	if !n.host.guests[1].paged {
		t.Error("large packets were delivered by a raw socket")
	}
}

// Connections keep their options, whether or not these have the default values.
func TestOptionsOfManyConnections(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	type option struct{ level, name, value int }
	sets := [][]option{nil, {{unix.SOL_TCP, unix.TCP_NODELAY, 1}, {unix.SOL_SOCKET, unix.SO_REUSEADDR, 1}},
		{{unix.SOL_IP, unix.IP_TOS, 0x10}, {unix.SOL_SOCKET, unix.SO_PRIORITY, 0}}, nil,
		{{unix.SOL_SOCKET, unix.SO_SNDBUF, 50000}, {unix.SOL_TCP, unix.TCP_KEEPIDLE, 7}},
		{{unix.SOL_SOCKET, unix.SO_RCVLOWAT, 1 << 20}, {unix.SOL_TCP, unix.TCP_NOTSENT_LOWAT, 999}}, nil}
	n := newTwoNodes(t)
	var fds []int
	var want []string
	for _, address := range []string{"127.0.0.1", "::1", "fd00::1"} {
		for _, set := range sets {
			fd, _ := n.connect(address, func(fd int) {
				for _, o := range set {
					testkit.Must(t, unix.SetsockoptInt(fd, o.level, o.name, o.value))
				}
			})
			fds, want = append(fds, fd), append(want, optionsOf(t, fd))
		}
	}
	for _, way := range [][2]*Steering{{n.owner, n.host}, {n.host, n.owner}} {
		fds = n.move(way[0], way[1], fds)
		for i, fd := range fds {
			if got := optionsOf(t, fd); got != want[i] {
				t.Errorf("connection %d on node %d:\n%s, want\n%s", i, way[1].c.Node, got, want[i])
			}
		}
	}
}

// A stock opens sockets in batches, and closes those that are left.
func TestStock(t *testing.T) {
	space, calls := &netns{ctx: t.Context(), calls: make(chan func())}, 0
	defer close(space.calls)
	go func() {
		for f := range space.calls {
			calls++
			f()
		}
	}()
	var s stock
	for range 100 {
		fd, err := s.open(space, &socket.State{Family: unix.AF_INET, Protocol: unix.IPPROTO_TCP})
		testkit.Must(t, errors.Join(err, unix.Close(fd)))
	}
	spare := s[socketKind{space, unix.AF_INET, unix.IPPROTO_TCP}].spare
	if s.close(); calls != 9 || len(spare) != 28 || unix.Close(spare[0]) == nil {
		t.Errorf("%d calls for 100 sockets, and %d spare ones", calls, len(spare))
	}
}
