package sockdiag

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// own closes a descriptor after the test, and returns its inode number.
func own(t *testing.T, fd int) uint32 {
	t.Cleanup(func() { _ = unix.Close(fd) })
	inode, err := sys.Inode(fd)
	testkit.Must(t, err)
	return uint32(inode)
}

func listenUnix(t *testing.T, name string) (inode uint32) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	testkit.Must(t, errors.Join(err, unix.Bind(fd, &unix.SockaddrUnix{Name: name}), unix.Listen(fd, 7)))
	return own(t, fd)
}

func TestFindUnix(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET, 0)
	testkit.Must(t, err)
	want := Unix{Type: unix.SOCK_SEQPACKET, State: unix.BPF_TCP_ESTABLISHED, Shutdown: 2,
		Inode: own(t, pair[0]), Peer: own(t, pair[1])}
	testkit.Must(t, unix.Shutdown(pair[0], unix.SHUT_WR))
	if got, err := FindUnix(unix.Socket, want.Inode); err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	if got, err := FindUnix(unix.Socket, listenUnix(t, t.TempDir()+"/s")); err != nil || got.Backlog != 7 {
		t.Errorf("listener: got %+v, %v; want a backlog of 7", got, err)
	}
	if _, err := FindUnix(unix.Socket, 0); !errors.Is(err, unix.EINVAL) {
		t.Errorf("inode 0: got %v, want EINVAL", err)
	}
}

// The listing is longer than one datagram.
func TestListUnix(t *testing.T) {
	dir, paths := t.TempDir(), map[uint32]string{}
	for i := range 600 {
		path := fmt.Sprint(dir, "/", i)
		paths[listenUnix(t, path)] = path
	}
	// A dump can miss a socket while other processes close theirs.
	testkit.Eventually(t, "all listeners are listed", func() bool {
		found := 0
		testkit.Must(t, ListUnix(1<<unix.BPF_TCP_LISTEN, func(s Unix) {
			var st unix.Stat_t
			if path := paths[s.Inode]; unix.Stat(path, &st) == nil && s.Name == path+"\x00" &&
				s.FileInode == uint32(st.Ino) && s.UID == st.Uid {
				found++
			}
		}))
		return found == len(paths)
	})
}

func TestTCP(t *testing.T) {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	testkit.Must(t, err)
	defer func() { _ = l.Close() }()
	c, err := net.Dial("tcp4", l.Addr().String())
	testkit.Must(t, err)
	defer func() { _ = c.Close() }()
	server, client := netip.MustParseAddrPort(l.Addr().String()), netip.MustParseAddrPort(c.LocalAddr().String())

	listed := map[netip.AddrPort]bool{}
	testkit.Must(t, ListInet(unix.AF_INET, unix.IPPROTO_TCP, 1<<unix.BPF_TCP_LISTEN, func(s Inet) { listed[s.Local] = true }))
	if !listed[server] || listed[client] {
		t.Errorf("listed the server: %v, the client: %v", listed[server], listed[client])
	}
	s, err := FindTCP(client, server)
	if err != nil || s.Local != client || s.State != unix.BPF_TCP_ESTABLISHED || s.Inode == 0 || int(s.UID) != os.Geteuid() {
		t.Errorf("the client: got %+v, %v", s, err)
	}
	if s, err := FindTCP(server, server); err != nil || s.State != unix.BPF_TCP_LISTEN {
		t.Errorf("no such connection: got %+v, %v; want the listener", s, err)
	}
	if _, err := FindTCP(client, client); !errors.Is(err, unix.ENOENT) {
		t.Errorf("no such socket: got %v, want ENOENT", err)
	}
}

func TestMalformedAttributes(t *testing.T) {
	const valid = "\x05\x00\x01\x00a\x00\x00\x00"
	for _, tail := range []string{"", "\x05", "\x00\x00\x01\x00", "\x09\x00\x01\x00b"} {
		var got []string
		for _, value := range attributes([]byte(valid + tail)) {
			got = append(got, string(value))
		}
		if !slices.Equal(got, []string{"a"}) {
			t.Errorf("tail %q: got %q", tail, got)
		}
	}
}
