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
