package socket

import (
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// keptAlive returns a connection that times out after a second and some keepalives, and its peer.
func keptAlive(t *testing.T, probes int) (int, net.Conn) {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	testkit.Must(t, err)
	defer l.Close()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	testkit.Must(t, err)
	testkit.Must(t, unix.Connect(fd, SockaddrOf(l.Addr().(*net.TCPAddr).AddrPort())))
	peer, err := l.Accept()
	testkit.Must(t, err)
	t.Cleanup(func() { peer.Close() })
	for name, value := range map[int]int{unix.TCP_KEEPIDLE: 1, unix.TCP_KEEPINTVL: 1, unix.TCP_KEEPCNT: probes} {
		testkit.Must(t, unix.SetsockoptInt(fd, unix.SOL_TCP, name, value))
	}
	testkit.Must(t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1))
	return fd, peer
}

// TestKeepaliveDuringFreeze: neither the old nor the new socket times out in a long freeze.
func TestKeepaliveDuringFreeze(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	stays, stayingPeer := keptAlive(t, 1)
	testkit.Must(t, Deafen(stays))
	old, movedPeer := keptAlive(t, 1)
	s, err := Look(old)
	testkit.Must(t, err)
	testkit.Must(t, Deafen(old))
	testkit.Must(t, s.Describe(old))
	s.Mute(old)
	testkit.Must(t, unix.Close(old))
	moved, err := s.Open()
	testkit.Must(t, err)
	testkit.Must(t, s.Make(moved))

	control, _ := keptAlive(t, 2)
	testkit.Must(t, attachEncoded(control, dropAll()))
	testkit.Eventually(t, "an unprotected connection times out", func() bool {
		e, _ := unix.GetsockoptInt(control, unix.SOL_SOCKET, unix.SO_ERROR)
		return unix.Errno(e) == unix.ETIMEDOUT
	})

	Revive(stays)
	testkit.Must(t, s.Start(moved))
	for fd, peer := range map[int]net.Conn{stays: stayingPeer, moved: movedPeer} {
		_, err := unix.Write(fd, []byte{1})
		testkit.Must(t, err)
		testkit.Must(t, peer.SetReadDeadline(time.Now().Add(time.Minute)))
		_, err = io.ReadFull(peer, []byte{0})
		testkit.Must(t, err)
		if on, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE); on != 1 {
			t.Errorf("descriptor %d has lost SO_KEEPALIVE", fd)
		}
	}
}
