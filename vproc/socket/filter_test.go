package socket

import (
	"bytes"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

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

// outlastKeepalives returns when a connection with one unanswered keepalive would have timed out.
func outlastKeepalives(t *testing.T) {
	control, _ := keptAlive(t, 2)
	testkit.Must(t, attachEncoded(control, dropAll()))
	testkit.Eventually(t, "an unprotected connection times out", func() bool {
		e, _ := unix.GetsockoptInt(control, unix.SOL_SOCKET, unix.SO_ERROR)
		return unix.Errno(e) == unix.ETIMEDOUT
	})
}

// freeze does to a connection what the source of a migration does.
func freeze(t *testing.T, fd int) *State {
	s, err := Look(fd)
	testkit.Must(t, err)
	testkit.Must(t, Deafen(fd))
	testkit.Must(t, s.Describe(fd))
	return s
}

// TestKeepaliveDuringFreeze: neither the old nor the new socket times out in a long freeze.
func TestKeepaliveDuringFreeze(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	stays, stayingPeer := keptAlive(t, 1)
	testkit.Must(t, Deafen(stays))
	old, movedPeer := keptAlive(t, 1)
	s := freeze(t, old)
	s.Mute(old)
	testkit.Must(t, unix.Close(old))
	moved, err := s.Open()
	testkit.Must(t, err)
	testkit.Must(t, s.Make(moved))

	outlastKeepalives(t)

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

// TestPeerKeepalives: a frozen connection answers the keepalives of its peer, but accepts no data.
func TestPeerKeepalives(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	peers := map[int]net.Conn{}
	for _, filter := range [][]byte{nil, acceptAll()} {
		fd, peer := keptAlive(t, 1)
		if peers[fd] = peer; filter != nil {
			testkit.Must(t, attachEncoded(fd, filter))
		}
		testkit.Must(t, peer.(*net.TCPConn).SetKeepAliveConfig(
			net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 1}))
		freeze(t, fd)
		defer func() {
			if got, _ := rawFilter(fd); !bytes.Equal(got, filter) {
				t.Errorf("the filter is %x after the freeze, want %x", got, filter)
			}
		}()
	}
	outlastKeepalives(t)
	for fd, peer := range peers {
		_, err := peer.Write([]byte("x"))
		testkit.Must(t, err)
		if n, _ := unix.IoctlGetInt(fd, unix.SIOCINQ); n != 0 {
			t.Errorf("the frozen connection has accepted %d bytes", n)
		}
		Revive(fd)
		b := make([]byte, 2)
		if n, err := unix.Read(fd, b); err != nil || string(b[:n]) != "x" {
			t.Errorf("read returns %d, %v", n, err)
		}
	}
}

// TestLookAtFrozenConnection: a connection that a crashed daemon has left frozen still has the program's settings.
func TestLookAtFrozenConnection(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	fd, _ := keptAlive(t, 1)
	testkit.Must(t, attachEncoded(fd, acceptAll()))
	before := freeze(t, fd)
	after, err := Look(fd)
	testkit.Must(t, err)
	if !slices.EqualFunc(before.Options, after.Options, func(a, b *Option) bool { return proto.Equal(a, b) }) {
		t.Errorf("the options are\n%v, want\n%v", after.Options, before.Options)
	}
}
