package steer

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// remoteClient connects from another address of the test's namespace, as a client on another machine would.
func remoteClient(t *testing.T, listener int) (client, server int) {
	client = newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0)
	testkit.Must(t, errors.Join(shell("ip addr replace 10.1.0.2 dev lo"),
		unix.Bind(client, &unix.SockaddrInet4{Addr: [4]byte{10, 1, 0, 2}}),
		unix.Connect(client, &unix.SockaddrInet4{Port: 80, Addr: [4]byte{10, 1, 0, 1}})))
	return client, acceptOne(t, listener)
}

// shutDownOwner ends the owner's daemon as a shutdown of its machine does.
func (n *twoNodes) shutDownOwner() {
	dir := n.t.TempDir()
	n.owner.c.SavedFile, n.owner.c.EndMark = filepath.Join(dir, "saved"), dir
	n.owner.HangUp()
	if _, err := os.Stat(n.owner.c.SavedFile); err != nil {
		n.t.Errorf("a daemon that is killed before Close loses its routes: %v", err)
	}
	n.owner.Close()
	c := n.owner.c
	c.EndMark = ""
	n.owner = New(c)
	testkit.Eventually(n.t, "the tunnel has ended", func() bool {
		n.host.mu.Lock()
		defer n.host.mu.Unlock()
		return !n.host.guests[1].connected()
	})
	n.host.NodeDown(1)
}

func awaitReset(t *testing.T, fd int) {
	t.Helper()
	testkit.Eventually(t, "the connection is reset", func() bool {
		failure, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
		return unix.Errno(failure) == unix.ECONNRESET
	})
}

func TestOwnerReboots(t *testing.T) {
	testkit.Program(t, "nft")
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := setInt(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	bindSocket(t, listener, "0.0.0.0:80")
	udp := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_DGRAM, 0), "10.1.0.1:53")
	client, server := remoteClient(t, listener)
	_, local := connectTo(t, listener, "127.0.0.1:80")
	fds := n.move(n.owner, n.host, []int{listener, udp, server, local})
	laterClient, laterServer := remoteClient(t, fds[0])

	n.shutDownOwner()
	write(t, client, "down")
	write(t, fds[2], "away")
	awaitReset(t, fds[3]) // its peer was on the owner
	testkit.Must(t, shell("nft delete table inet ssi-reboot"))
	testkit.Must(t, DropSavedResets(n.owner.c.SavedFile, func() {}))
	write(t, laterClient, "booting")
	n.owner.mu.Lock()
	testkit.Must(t, n.owner.loadRoutes())
	n.owner.mu.Unlock()
	n.openTunnel()

	expectRead(t, fds[2], "down")
	expectRead(t, client, "away")
	expectRead(t, laterServer, "booting")
	reach(t, "10.1.0.1:80", fds[0])
	sender := newSocket(t, unix.AF_INET, unix.SOCK_DGRAM, 0)
	testkit.Must(t, unix.Sendto(sender, []byte("hello"), 0, &unix.SockaddrInet4{Port: 53, Addr: [4]byte{10, 1, 0, 1}}))
	expectRead(t, fds[1], "hello")
	if _, err := os.Stat(n.owner.c.SavedFile); err == nil || shell("nft list table inet ssi-reboot") == nil {
		t.Error("the saved routes or the firewall rule are left")
	}

	fds = n.move(n.host, n.owner, fds[:3])
	reach(t, "10.1.0.1:80", fds[0])
	write(t, client, "home")
	expectRead(t, fds[2], "home")
}

func TestOwnerStaysAway(t *testing.T) {
	testkit.Program(t, "nft")
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	_, server := remoteClient(t, bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "10.1.0.1:80"))
	server = n.move(n.owner, n.host, []int{server})[0]
	n.shutDownOwner()
	long := time.Now().Add(-ownerTime - time.Second)
	n.host.mu.Lock()
	n.host.guests[1].down, n.host.guests[1].answered = long, long
	n.host.mu.Unlock()
	awaitReset(t, server)

	testkit.Must(t, os.Chtimes(n.owner.c.SavedFile, long, long))
	if err := n.owner.loadRoutes(); err != nil || n.owner.saved != nil || shell("nft list table inet ssi-reboot") == nil {
		t.Errorf("outdated routes were loaded: %v", err)
	}
}
