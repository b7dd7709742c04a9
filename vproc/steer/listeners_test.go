package steer

import (
	"errors"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/vproc/socket"
)

// reach makes a connection to an address, and returns the index of the listener that accepts it.
func reach(t *testing.T, address string, listeners ...int) int {
	t.Helper()
	client, err := net.DialTimeout("tcp", address, 20*time.Second)
	testkit.Must(t, err)
	t.Cleanup(func() { client.Close() })
	_, err = client.Write([]byte("x"))
	testkit.Must(t, err)
	which := -1
	testkit.Eventually(t, "a listener has the connection", func() bool {
		for i, fd := range listeners {
			if socket.Waiting(fd) > 0 {
				which = i
			}
		}
		return which >= 0
	})
	accepted := acceptOne(t, listeners[which])
	defer unix.Close(accepted)
	expectRead(t, accepted, "x")
	_, err = unix.Write(accepted, []byte("y"))
	testkit.Must(t, errors.Join(err, client.SetDeadline(time.Now().Add(20*time.Second))))
	_, err = client.Read(make([]byte, 1))
	testkit.Must(t, err)
	return which
}

// reachAll makes connections until each listener has accepted one.
func reachAll(t *testing.T, address string, listeners ...int) {
	t.Helper()
	for reached, n := map[int]bool{}, 0; len(reached) < len(listeners); n++ {
		if reached[reach(t, address, listeners...)] = true; n > 200 {
			t.Fatalf("only the listeners %v get connections", reached)
		}
	}
}

func sharedListener(t *testing.T, protocol int, address string) int {
	fd := setInt(t, newSocket(t, unix.AF_INET6, unix.SOCK_STREAM, protocol), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
	testkit.Must(t, unix.Fchown(fd, 1000, -1))
	return bindSocket(t, setInt(t, fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), address)
}

func needMultipath(t *testing.T) {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM, unix.IPPROTO_MPTCP)
	if err != nil {
		t.Skip("MPTCP:", err)
	}
	unix.Close(fd)
}

func TestMultipathListener(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	needMultipath(t)
	n := newTwoNodes(t)
	listener := newSocket(t, unix.AF_INET6, unix.SOCK_STREAM, unix.IPPROTO_MPTCP)
	bindSocket(t, setInt(t, listener, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), "[::]:80")

	// A client that comes during a failed migration waits for its end.
	d, err := n.owner.Depart(os.Getpid(), 0)
	testkit.Must(t, err)
	quiet(d, listener)
	client := newSocket(t, unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	_ = unix.Connect(client, &unix.SockaddrInet4{Port: 80, Addr: [4]byte{10, 1, 0, 1}})
	if _, err := d.Take(listener, true, false); err != nil || socket.Waiting(listener) > 0 {
		t.Fatalf("the listener still takes connections: %v", err)
	}
	d.End(false)
	fds := []int{listener, acceptOne(t, listener)}

	for _, way := range [][2]*Steering{{n.owner, n.host}, {n.host, n.owner}, {n.owner, n.host}} {
		fds = n.move(way[0], way[1], fds)
		reach(t, "10.1.0.1:80", fds[0])
		reach(t, "[::1]:80", fds[0])
		_, err = unix.Write(client, []byte("old"))
		testkit.Must(t, err)
		expectRead(t, fds[1], "old")
	}
	if err := n.refusal(newSocket(t, unix.AF_INET, unix.SOCK_STREAM, unix.IPPROTO_MPTCP)); err == nil ||
		!strings.Contains(err.Error(), "MPTCP") {
		t.Errorf("an MPTCP socket that does not listen: %v", err)
	}
}

func TestSharedPort(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	fds := []int{sharedListener(t, 0, "[::]:80"), sharedListener(t, 0, "[::]:80"), sharedListener(t, 0, "[::]:80")}
	if err := n.refusal(fds[1]); err == nil || !strings.Contains(err.Error(), "SO_REUSEPORT") {
		t.Errorf("one listener of three: %v", err)
	}
	reachAll(t, "10.1.0.1:80", fds...)
	for _, way := range [][2]*Steering{{n.owner, n.host}, {n.host, n.owner}} {
		fds = n.move(way[0], way[1], fds)
		reachAll(t, "10.1.0.1:80", fds...)
	}
	if len(n.owner.firsts)+len(n.owner.unstarted)+len(n.host.firsts)+len(n.host.unstarted) > 0 {
		t.Error("sockets are still recorded")
	}
}

func TestSharedMultipathPort(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	needMultipath(t)
	n := newTwoNodes(t)
	fds := []int{sharedListener(t, unix.IPPROTO_MPTCP, "[::]:80"), sharedListener(t, unix.IPPROTO_MPTCP, "[::]:80")}
	for _, way := range [][2]*Steering{{n.owner, n.host}, {n.host, n.owner}} {
		fds = n.move(way[0], way[1], fds)
		reachAll(t, "10.1.0.1:80", fds...)
	}
}
