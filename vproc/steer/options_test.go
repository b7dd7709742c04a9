package steer

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/socket"
)

func optionsOf(t *testing.T, fd int) string {
	all, err := socket.Options(fd)
	testkit.Must(t, err)
	return fmt.Sprint(all)
}

func newSocket(t *testing.T, family, kind, protocol int) int {
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, protocol)
	testkit.Must(t, err)
	testkit.Must(t, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 20}))
	return fd
}

// bindSocket binds a socket, and listens if it is a stream socket.
func bindSocket(t *testing.T, fd int, address string) int {
	testkit.Must(t, unix.Bind(fd, socket.SockaddrOf(netip.MustParseAddrPort(address))))
	if kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); kind == unix.SOCK_STREAM {
		testkit.Must(t, unix.Listen(fd, 16))
	}
	return fd
}

func setInt(t *testing.T, fd, level, name, value int) int {
	t.Helper()
	testkit.Must(t, unix.SetsockoptInt(fd, level, name, value))
	return fd
}

func expectRead(t *testing.T, fd int, want string) {
	t.Helper()
	got := make([]byte, 100)
	n, err := unix.Read(fd, got)
	for errors.Is(err, unix.EINTR) {
		n, err = unix.Read(fd, got)
	}
	if err != nil || string(got[:n]) != want {
		t.Fatalf("read %q and error %v, want %q", got[:max(n, 0)], err, want)
	}
}

// refusal returns the error with which a socket cannot leave the owner.
func (n *twoNodes) refusal(fd int) error {
	d, err := n.owner.Depart(os.Getpid(), 0)
	testkit.Must(n.t, err)
	defer d.End(false)
	if _, err = d.Take(fd, true, false); err != nil {
		return err
	}
	return CheckGroup(d)
}

// Every numeric option that the kernel lets a program change is carried or refused. The test finds them by trial.
func TestEveryOption(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	type option struct{ level, name int }
	// These are not settings.
	transient := []option{{unix.SOL_TCP, unix.TCP_QUICKACK}, {unix.SOL_TCP, unix.TCP_TIMESTAMP}}
	read := func(fd int, o option) string {
		value := make([]byte, 16)
		size, err := sys.Getsockopt(fd, o.level, o.name, value)
		return fmt.Sprint(value[:size], err)
	}
	for _, kind := range []int{unix.SOCK_STREAM, unix.SOCK_DGRAM} {
		var fds []int
		var options []option
		var want []string
		for _, level := range []int{unix.SOL_SOCKET, unix.SOL_IP, unix.SOL_IPV6, unix.SOL_TCP, unix.SOL_UDP} {
			for name := range 128 {
				if level == unix.SOL_IP && name >= 64 || level == unix.SOL_IPV6 && (name/2 == 32 || name >= 80) {
					continue // these belong to netfilter and multicast routing
				}
				o := option{level, name}
				for _, value := range []int{0, 1, 2, 24, 1000, 30000} {
					fd := newSocket(t, unix.AF_INET6, kind, 0)
					before := read(fd, o)
					if slices.Contains(transient, o) || unix.SetsockoptInt(fd, level, name, value) != nil ||
						read(fd, o) == before || n.refusal(fd) != nil {
						unix.Close(fd)
						continue
					}
					fds, options, want = append(fds, fd), append(options, o), append(want, read(fd, o))
				}
			}
		}
		if len(fds) < 200 {
			t.Fatalf("only %d settings can migrate", len(fds))
		}
		for i, fd := range n.move(n.owner, n.host, fds) {
			if got := read(fd, options[i]); got != want[i] {
				t.Errorf("type %d, option %v: %s, want %s", kind, options[i], got, want[i])
			}
			unix.Close(fd)
		}
	}
}

func TestRefusedOptions(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	tcp := func() int { return newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0) }
	udp := func() int { return newSocket(t, unix.AF_INET, unix.SOCK_DGRAM, 0) }
	corked, member, signed := udp(), udp(), tcp()
	testkit.Must(t, unix.Sendto(corked, []byte("x"), unix.MSG_MORE, &unix.SockaddrInet4{Port: 9, Addr: [4]byte{10, 1, 0, 1}}))
	testkit.Must(t, unix.SetsockoptIPMreqn(member, unix.SOL_IP, unix.IP_ADD_MEMBERSHIP,
		&unix.IPMreqn{Multiaddr: [4]byte{239, 0, 0, 1}, Ifindex: 1}))
	reset, peer := n.connect("10.1.0.1", func(int) {})
	testkit.Must(t, errors.Join(peer.(*net.TCPConn).SetLinger(0), peer.Close()))
	testkit.Eventually(t, "the reset has arrived", func() bool { return sys.Events(reset, 0) != 0 })
	sockets := map[string]int{"has an error": reset, "corked": corked, "multicast group": member,
		"SO_ZEROCOPY":   setInt(t, tcp(), unix.SOL_SOCKET, unix.SO_ZEROCOPY, 1),
		"OPT_ID":        setInt(t, udp(), unix.SOL_SOCKET, unix.SO_TIMESTAMPING, unix.SOF_TIMESTAMPING_OPT_ID),
		"SO_MARK":       bindSocket(t, setInt(t, tcp(), unix.SOL_SOCKET, unix.SO_MARK, 7), "0.0.0.0:80"),
		"locked filter": setInt(t, tcp(), unix.SOL_SOCKET, unix.SO_LOCK_FILTER, 1),
	}
	if unix.SetsockoptTCPMD5Sig(signed, unix.SOL_TCP, unix.TCP_MD5SIG,
		&unix.TCPMD5Sig{Addr: unix.SockaddrStorage{Family: unix.AF_INET}, Keylen: 1}) == nil {
		sockets["TCP-MD5"] = signed
	}
	for want, fd := range sockets {
		if err := n.refusal(fd); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error is %v, want %q", err, want)
		}
	}
}

// A socket that returns has the options that were set while it was away. Its placeholder keeps datagram boundaries.
func TestOptionsChangedAway(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	udp := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_DGRAM, 0), "10.1.0.1:53")
	tcp := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "10.1.0.1:80")
	peer := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_DGRAM, 0), "10.1.0.1:54")
	for _, fd := range []int{udp, peer} {
		setInt(t, fd, unix.SOL_UDP, unix.UDP_SEGMENT, 2)
	}
	setInt(t, udp, unix.SOL_UDP, unix.UDP_GRO, 1)
	setInt(t, tcp, unix.SOL_TCP, unix.TCP_MAXSEG, 1000)
	fds := n.move(n.owner, n.host, []int{udp, tcp})
	setInt(t, fds[0], unix.SOL_UDP, unix.UDP_SEGMENT, 0)
	setInt(t, fds[1], unix.SOL_TCP, unix.TCP_MAXSEG, 0)
	setInt(t, fds[1], unix.SOL_IP, unix.IP_MINTTL, 3)

	testkit.Must(t, unix.Sendto(peer, []byte("abc"), 0, &unix.SockaddrInet4{Port: 53, Addr: [4]byte{10, 1, 0, 1}}))
	expectRead(t, fds[0], "ab")
	expectRead(t, fds[0], "c")
	testkit.Must(t, unix.Sendto(fds[0], []byte("def"), 0, &unix.SockaddrInet4{Port: 54, Addr: [4]byte{10, 1, 0, 1}}))
	expectRead(t, peer, "def")

	want := []string{optionsOf(t, fds[0]), optionsOf(t, fds[1])}
	for i, fd := range n.move(n.host, n.owner, fds) {
		if got := optionsOf(t, fd); got != want[i] {
			t.Errorf("socket %d:\n%s, want\n%s", i, got, want[i])
		}
	}
}

// A program's filter survives a migration, a refusal and a crash.
func TestProgramFilter(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	connection, peer := n.connect("10.1.0.1", func(int) {})
	fds := []int{connection, bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "10.1.0.1:80"),
		bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_DGRAM, 0), "10.1.0.1:53")}
	var want []string
	for _, fd := range fds {
		testkit.Must(t, socket.Attach(fd, unix.SockFilter{Code: unix.BPF_RET, K: 12345}))
		before := optionsOf(t, fd)
		if want = append(want, before); !strings.Contains(before, "name:-26") {
			t.Fatalf("the filter is missing from %s", before)
		}
		testkit.Must(t, n.refusal(fd))
	}
	testkit.Must(t, socket.Deafen(connection))
	socket.Revive(connection)
	for _, way := range [][2]*Steering{{n.owner, n.host}, {n.host, n.owner}} {
		fds = n.move(way[0], way[1], fds)
		for i, fd := range fds {
			if got := optionsOf(t, fd); got != want[i] {
				t.Errorf("socket %d on node %d:\n%s, want\n%s", i, way[1].c.Node, got, want[i])
			}
		}
		client, err := net.DialTimeout("tcp", "10.1.0.1:80", 20*time.Second)
		testkit.Must(t, err)
		accepted := acceptOne(t, fds[1])
		for i, c := range []net.Conn{peer, client} {
			_, err = c.Write([]byte("x"))
			testkit.Must(t, err)
			expectRead(t, []int{fds[0], accepted}[i], "x")
		}
	}
}

func acceptOne(t *testing.T, listener int) int {
	t.Helper()
	for {
		if fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC); !errors.Is(err, unix.EINTR) {
			testkit.Must(t, err)
			return fd
		}
	}
}
