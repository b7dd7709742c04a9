package steer

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/socket"
)

// TestHeldPort: a client that comes after its server has left waits, and can migrate only to the server's node. Later
// ones are refused when the port is released.
func TestHeldPort(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	leave := func(fd int, to id.Node) *job {
		d, err := n.owner.Depart(os.Getpid(), to)
		testkit.Must(t, err)
		d.Detach, d.HoldPorts = true, true
		quiet(d, fd)
		return &job{twoNodes: n, old: []int{fd}, departures: []*Departure{d}}
	}
	connect := func(fd int) int {
		_ = unix.Connect(fd, &unix.SockaddrInet4{Port: 80, Addr: [4]byte{127, 0, 0, 1}}) // SO_ERROR has the result
		return fd
	}
	newClient := func() int { return newSocket(t, unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0) }
	server := leave(bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "127.0.0.1:80"), 2)
	testkit.Must(t, server.dump())
	server.end(true)

	waiting, late := connect(newClient()), newClient()
	astray := leave(waiting, 3)
	if err := astray.dump(); !errors.Is(err, socket.ErrBusy) {
		t.Errorf("a migration to another node than the server's: %v", err)
	}
	astray.end(false)
	client := leave(waiting, 2)
	testkit.Must(t, client.dump())
	client.end(true)

	n.owner.ReleasePorts()
	if _, err := unix.Poll([]unix.PollFd{{Fd: int32(connect(late)), Events: unix.POLLOUT}}, 10_000); err != nil &&
		!errors.Is(err, unix.EINTR) {
		t.Fatal(err)
	}
	if sys.Events(late, 0)&unix.POLLERR == 0 || n.owner.InUse() {
		t.Error("the port is still held")
	}

	enterTarget(t)
	server.departures, client.departures, server.old, client.old = nil, nil, nil, nil
	for _, j := range []*job{server, client} {
		testkit.Must(t, j.restore())
		j.end(true)
	}
	write(t, acceptOne(t, server.fds[0]), "reply")
	expectRead(t, client.fds[0], "reply")
}
