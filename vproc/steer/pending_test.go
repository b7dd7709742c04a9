package steer

import (
	"bytes"
	"errors"
	"io"
	"net/netip"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/socket"
)

// frozen is like quiet for a job that does not accept its connections.
func (n *twoNodes) frozen(fds ...int) *job {
	j := &job{twoNodes: n, old: fds, web: &socket.Web{}}
	for _, fd := range fds {
		d, err := n.owner.Depart(os.Getpid(), 0)
		testkit.Must(n.t, err)
		d.Detach, j.departures = true, append(j.departures, d)
		inode, _ := sys.Inode(fd)
		j.web.Add(os.Getpid(), fd, inode, func() (int, error) { return dup(fd) })
	}
	testkit.Must(n.t, j.web.Complete(nil))
	return j
}

func (j *job) take(d *Departure, fd int) ([]byte, error) {
	if inode, _ := sys.Inode(fd); j.web.Backlog(inode) != nil {
		return d.TakeMember(fd, j.web, false)
	}
	return d.Take(fd, true, false)
}

func dial(t *testing.T, address string) int {
	to, family := netip.MustParseAddrPort(address), unix.AF_INET6
	if to.Addr().Is4() {
		family = unix.AF_INET
	}
	fd := newSocket(t, family, unix.SOCK_STREAM, 0)
	testkit.Must(t, unix.Connect(fd, socket.SockaddrOf(to)))
	return fd
}

func portOf(name unix.Sockaddr, _ error) uint16 { return socket.AddrOf(name).Port() }

// The connections keep their order, addresses, data and options, in a failed migration and in a successful one.
func TestPendingConnections(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET6, unix.SOCK_STREAM, 0), "[::]:80")
	silent, full, closed, ended := dial(t, "127.0.0.1:80"), dial(t, "[::1]:80"), dial(t, "127.0.0.1:80"),
		dial(t, "127.0.0.2:80")
	var ports []uint16
	for _, fd := range []int{silent, full, closed, ended} {
		ports = append(ports, portOf(unix.Getsockname(fd)))
	}
	unix.Close(closed)
	data := bytes.Repeat([]byte("0123456"), 1<<20)
	queued, err := unix.SendmsgN(full, data, nil, nil, unix.MSG_DONTWAIT)
	write(t, ended, "request")
	testkit.Must(t, errors.Join(err, unix.Shutdown(ended, unix.SHUT_WR), unix.SetNonblock(full, true)))
	setInt(t, silent, unix.SOL_TCP, unix.TCP_KEEPCNT, 3)

	j := n.frozen(ended, listener, silent, full)
	testkit.Must(t, j.dump())
	j.end(false)
	j = n.frozen(ended, listener, silent, full)
	testkit.Must(t, j.dump())
	enterTarget(t)
	testkit.Must(t, j.restore())
	j.end(true)
	ended, listener, silent = j.fds[0], j.fds[1], j.fds[2]

	var accepted []int
	for _, want := range ports {
		fd := acceptOne(t, listener)
		if accepted = append(accepted, fd); portOf(unix.Getpeername(fd)) != want {
			t.Fatalf("connection %d is not from port %d", len(accepted), want)
		}
	}
	write(t, silent, "late")
	expectRead(t, accepted[0], "late")
	got := make([]byte, queued)
	if _, err := io.ReadFull(os.NewFile(uintptr(accepted[1]), ""), got); err != nil || !bytes.Equal(got, data[:queued]) {
		t.Errorf("the queued data has changed: %v", err)
	}
	expectRead(t, accepted[2], "")
	expectRead(t, accepted[3], "request")
	expectRead(t, accepted[3], "")
	write(t, accepted[3], "reply")
	expectRead(t, ended, "reply")
	if count, _ := unix.GetsockoptInt(silent, unix.SOL_TCP, unix.TCP_KEEPCNT); count != 3 || socket.Waiting(listener) > 0 {
		t.Errorf("TCP_KEEPCNT is %d, and %d more connections wait", count, socket.Waiting(listener))
	}
	reach(t, "127.0.0.1:80", listener)
}

func TestPendingRefusals(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "0.0.0.0:80")
	for want, address := range map[string]string{"outside the job": "127.0.0.1:80", "no loopback": "10.1.0.1:80",
		"closed its socket": "127.0.0.1:80"} {
		client := dial(t, address)
		if write(t, client, "kept"); want == "closed its socket" {
			unix.Close(client)
		}
		j := n.frozen(listener)
		if err := j.dump(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error is %v, want %q", err, want)
		}
		j.end(false)
		expectRead(t, acceptOne(t, listener), "kept")
	}
}

// A connection that has ended keeps its unread data.
func TestEndedWithData(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET6, unix.SOCK_STREAM, 0), "[::]:80")
	data := bytes.Repeat([]byte("0123456"), 5000)
	var fds []int
	for _, address := range []string{"127.0.0.1:80", "[::1]:80"} {
		client, server := connectTo(t, listener, address)
		write(t, server, string(data))
		testkit.Must(t, errors.Join(unix.Shutdown(client, unix.SHUT_WR), unix.Close(server)))
		testkit.Eventually(t, "it has ended", func() bool { return sys.Events(client, 0) == unix.POLLHUP })
		fds = append(fds, client)
	}
	if err := n.refusal(fds[0]); !errors.Is(err, socket.ErrUnread) {
		t.Errorf("outside a job: %v", err)
	}
	for range 2 {
		j := n.quiet(fds...)
		testkit.Must(t, errors.Join(j.dump(), j.restore()))
		j.end(true)
		fds = j.fds
	}
	for _, fd := range fds {
		if err := unix.Send(fd, []byte("x"), unix.MSG_NOSIGNAL); !errors.Is(err, unix.EPIPE) {
			t.Errorf("a write gets %v", err)
		}
		if got, err := io.ReadAll(os.NewFile(uintptr(fd), "")); err != nil || !bytes.Equal(got, data) {
			t.Errorf("read %d bytes: %v", len(got), err)
		}
	}
}

// A restored connection has only been shut down where the old one had got a FIN. It must still migrate again.
func TestClosedPeerAgain(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "127.0.0.1:80")
	var fds []int
	for range 2 {
		client, server := connectTo(t, listener, "127.0.0.1:80")
		write(t, client, "last")
		testkit.Must(t, unix.Shutdown(client, unix.SHUT_WR))
		testkit.Eventually(t, "the FIN has arrived", func() bool { return socket.ReceivedFin(server) })
		fds = append(fds, server, client)
	}
	migrate := func(old ...int) []int {
		j := n.quiet(old...)
		testkit.Must(t, j.dump())
		enterTarget(t)
		testkit.Must(t, j.restore())
		j.end(true)
		n = newTwoNodes(t)
		return j.fds
	}
	fds = migrate(fds...)
	testkit.Must(t, errors.Join(unix.Close(fds[1]), unix.Shutdown(fds[2], unix.SHUT_WR)))
	expectRead(t, fds[3], "")
	for _, fd := range migrate(migrate(fds[0], fds[2])...) {
		expectRead(t, fd, "last")
		expectRead(t, fd, "")
	}
}

// Listeners keep sharing their address after the program has cleared SO_REUSEPORT on one.
func TestClearedReusePort(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	var fds []int
	for range 2 {
		fd := setInt(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
		fds = append(fds, bindSocket(t, fd, "0.0.0.0:80"))
	}
	setInt(t, fds[0], unix.SOL_SOCKET, unix.SO_REUSEPORT, 0)
	j := n.quiet(fds[1], fds[0]) // in this order, the one without the option would get all connections
	if err := j.dump(); err == nil || !strings.Contains(err.Error(), "has cleared SO_REUSEPORT") {
		t.Errorf("the error is %v", err)
	}
	j.end(false)
	j = n.quiet(fds...)
	testkit.Must(t, j.dump())
	enterTarget(t)
	testkit.Must(t, j.restore())
	j.end(true)
	for want, fd := range j.fds {
		if got, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT); got != want {
			t.Errorf("SO_REUSEPORT is %d, want %d", got, want)
		}
	}
	reachAll(t, "127.0.0.1:80", j.fds...)
}
