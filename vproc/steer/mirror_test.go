package steer

import (
	"errors"
	"net"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// mirrored migrates a listener from an owner with its own network namespace to a host that has the test's. onOwner
// calls a function in the former.
func mirrored(t *testing.T, family int, address string) (n *twoNodes, listener int, onOwner func(func())) {
	n = newTwoNodes(t)
	host, err := os.Open("/proc/thread-self/ns/net")
	testkit.Must(t, err)
	enterTarget(t)
	owner, err := os.Open("/proc/thread-self/ns/net")
	testkit.Must(t, err)
	onOwner = func(f func()) {
		testkit.Must(t, unix.Setns(int(owner.Fd()), unix.CLONE_NEWNET))
		f()
		testkit.Must(t, unix.Setns(int(host.Fd()), unix.CLONE_NEWNET))
	}
	var description []byte
	d, err := n.owner.Depart(os.Getpid(), 0)
	testkit.Must(t, err)
	onOwner(func() {
		old := bindSocket(t, newSocket(t, family, unix.SOCK_STREAM, 0), address)
		description, err = d.Take(old, true, false)
		testkit.Must(t, errors.Join(err, unix.Close(old)))
		d.End(true)
	})
	a := n.host.Arrive(0)
	listener, err = a.Reopen(description)
	testkit.Must(t, err)
	a.End(true)
	n.openTunnel()
	return n, listener, onOwner
}

func exchange(t *testing.T, a, b int) {
	t.Helper()
	write(t, a, "ping")
	expectRead(t, b, "ping")
	write(t, b, "pong")
	expectRead(t, a, "pong")
}

func TestMirror(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n, listener, onOwner := mirrored(t, unix.AF_INET6, "[::]:80")
	client, server := connectTo(t, listener, "[::1]:80")
	exchange(t, client, server)
	_, _ = unix.Close(client), unix.Close(server)
	client, server = connectTo(t, listener, "127.0.0.1:80")
	exchange(t, client, server)

	// A client on the owner is served too, unless it has the addresses of the local one.
	name, err := unix.Getsockname(client)
	testkit.Must(t, err)
	onOwner(func() {
		twin := newSocket(t, unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
		defer unix.Close(twin)
		testkit.Must(t, unix.Bind(twin, name))
		_ = unix.Connect(twin, &unix.SockaddrInet4{Port: 80, Addr: [4]byte{127, 0, 0, 1}})
		far, near := connectTo(t, listener, "127.0.0.1:80")
		exchange(t, far, near)
	})
	exchange(t, client, server)

	// The connection outlives the listener, whose port becomes free.
	unix.Close(listener)
	testkit.Eventually(t, "the port is free", func() bool {
		l, err := net.Listen("tcp", "127.0.0.1:80")
		return err == nil && l.Close() == nil
	})
	exchange(t, client, server)
	_, _ = unix.Close(client), unix.Close(server)
	testkit.Eventually(t, "the routes have ended", func() bool {
		n.host.mu.Lock()
		defer n.host.mu.Unlock()
		return len(n.host.routes) == 0
	})
}

// A connection that began at a mirror is detached like any other on the loopback.
func TestDetachFromMirror(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n, listener, _ := mirrored(t, unix.AF_INET, "127.0.0.1:80")
	client, server := connectTo(t, listener, "127.0.0.1:80")
	onward := &twoNodes{t: t, owner: n.host, host: New(Config{Node: 3, Log: n.host.c.Log})}
	defer onward.host.Close()
	j := onward.quiet(server)
	if j.dump() == nil {
		t.Error("one end can leave without the other")
	}
	j.end(false)
	exchange(t, client, server)

	j = onward.quiet(client, server)
	testkit.Must(t, j.dump())
	enterTarget(t)
	testkit.Must(t, j.restore())
	j.end(true)
	exchange(t, j.fds[0], j.fds[1])
	n.host.mu.Lock()
	defer n.host.mu.Unlock()
	if len(n.host.routes) != 1 {
		t.Errorf("the source has the routes %v", n.host.routes)
	}
}

// The target of a job can learn of the commit, and claim a connection, before the source has ended its Departure.
func TestClaimBeforeDepartureEnds(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n, listener, _ := mirrored(t, unix.AF_INET, "127.0.0.1:80")
	client, server := connectTo(t, listener, "127.0.0.1:80")
	source, target := n.host, New(Config{Node: 3, Log: n.host.c.Log, Connect: n.host.c.Connect})
	defer target.Close()
	d, err := source.Depart(os.Getpid(), 0)
	testkit.Must(t, err)
	description, err := d.Take(server, true, false)
	testkit.Must(t, errors.Join(err, unix.Close(server)))
	a := target.Arrive(0)
	server, err = a.Reopen(description)
	testkit.Must(t, err)
	a.End(true)
	near, far := net.Pipe()
	source.wg.Go(func() { source.ServeGuests(3, near) })
	target.wg.Go(func() { target.ServeOwner(2, far) })
	testkit.Eventually(t, "the source has answered the claim", func() bool {
		target.mu.Lock()
		defer target.mu.Unlock()
		g := target.guests[2]
		if g == nil {
			t.Fatal("the connection has been reset")
		}
		return !g.answered.IsZero()
	})
	d.End(true)
	exchange(t, client, server)
}

// A guest answers keepalives while it is frozen, whether they come through its owner or from its host.
func TestFrozenGuestAnswersKeepalives(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n, listener, onOwner := mirrored(t, unix.AF_INET, "0.0.0.0:80")
	var clients, servers [2]int
	clients[0], servers[0] = connectTo(t, listener, "127.0.0.1:80")
	onOwner(func() { clients[1], servers[1] = connectTo(t, listener, "127.0.0.2:80") })
	d, err := n.host.Depart(os.Getpid(), 0)
	testkit.Must(t, err)
	received := func(fd int) uint32 {
		info, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)
		testkit.Must(t, err)
		return info.Segs_in
	}
	for i, client := range clients {
		_, err := d.Take(servers[i], true, false)
		testkit.Must(t, err)
		before := received(client)
		testkit.Must(t, errors.Join(unix.SetsockoptInt(client, unix.SOL_TCP, unix.TCP_KEEPIDLE, 1),
			unix.SetsockoptInt(client, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)))
		testkit.Eventually(t, "a keepalive is answered", func() bool { return received(client) > before })
	}
	d.End(false)
	for i, client := range clients {
		exchange(t, client, servers[i])
	}
}
