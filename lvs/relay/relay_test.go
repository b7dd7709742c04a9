package relay

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lvs/table"
)

// site is a relay in a network of its own, in which node N has the address 127.0.0.N.
type site struct {
	*Relay
	t   *testing.T
	vip netip.Addr
	wg  sync.WaitGroup
}

func newSite(t *testing.T) *site {
	t.Helper()
	if !testkit.OwnNetwork(t) {
		return nil
	}
	testkit.Must(t, exec.CommandContext(t.Context(), "sh", "-ec", "ip link set lo up; ip address add 192.0.2.1/32 dev lo; ip address add 2001:db8::1/128 dev lo nodad").Run())
	s := &site{Relay: New(slog.New(slog.DiscardHandler)), t: t, vip: netip.MustParseAddr("192.0.2.1")}
	t.Cleanup(func() {
		testkit.Must(t, s.Close())
		s.wg.Wait()
		if left, err := new(nftables.Conn).ListTables(); err != nil || len(left) > 0 {
			t.Errorf("tables are left: %v, %v", left, err)
		}
	})
	return s
}

func addrOf(n byte) netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, n}) }

// apply has port 80 served by nodes 1, 2 … with these weights.
func (s *site) apply(p table.Proto, weights ...int) table.Service {
	s.t.Helper()
	service, t := table.Service{Proto: p, Port: 80}, table.Table{}
	for i, w := range weights {
		t[service] = append(t[service], table.Server{Node: id.Node(i + 1), Addr: addrOf(byte(i + 1)), Weight: w})
	}
	testkit.Must(s.t, s.Apply(s.vip, t))
	return service
}

// echo is a server of TCP that says its number, and then what it hears.
func (s *site) echo(n byte, addr netip.Addr) {
	s.t.Helper()
	l, err := net.Listen("tcp", netip.AddrPortFrom(addr, 80).String())
	testkit.Must(s.t, err)
	s.t.Cleanup(func() { _ = l.Close() })
	s.wg.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			s.wg.Go(func() {
				_, _ = io.Copy(c, io.MultiReader(bytes.NewReader([]byte{n}), io.LimitReader(c, 1<<40)))
				_ = c.Close()
			})
		}
	})
}

// connect gives the number of the server, too.
func (s *site) connect() (*net.TCPConn, byte, error) {
	c, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(netip.AddrPortFrom(s.vip, 80)))
	if err != nil {
		return nil, 0, err
	}
	s.t.Cleanup(func() { _ = c.Close() })
	var n [1]byte
	_, err = c.Read(n[:])
	return c, n[0], err
}

func (s *site) traffic(service table.Service, n id.Node) table.Traffic {
	stats, err := s.Stats()
	testkit.Must(s.t, err)
	return stats[service][n]
}

func TestConnections(t *testing.T) {
	s := newSite(t)
	if s == nil {
		return
	}
	s.echo(1, addrOf(1))
	s.echo(2, addrOf(2))
	s.echo(3, addrOf(3))
	service := s.apply(table.TCP, 1, 3, 0, 5) // nothing listens on the last
	conns := map[byte][]*net.TCPConn{}
	for range 8 {
		c, n, err := s.connect()
		testkit.Must(t, err)
		conns[n] = append(conns[n], c)
	}
	if len(conns[1]) != 2 || len(conns[2]) != 6 {
		t.Fatalf("they went to %v", conns)
	}

	// All arrives, also after the client has ended its half.
	c, sent := conns[1][0], make([]byte, 4<<20)
	_, _ = rand.Read(sent)
	s.wg.Go(func() { _, _ = c.Write(sent); _ = c.CloseWrite() })
	if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("%d bytes came back: %v", len(got), err)
	}
	// A client that dies while everybody waits to write.
	for c = conns[1][1]; c.SetDeadline(time.Now().Add(200*time.Millisecond)) == nil; {
		if _, err := c.Write(sent); err != nil {
			reset(c)
		}
	}
	testkit.Eventually(t, "node 1 has no connections", func() bool { return s.traffic(service, 1).Active == 0 })
	if got := s.traffic(service, 1); got.Conns != 2 || got.InBytes < 4<<20 || got.OutBytes < 4<<20 {
		t.Errorf("its traffic is %+v", got)
	}

	// Without the service nobody gets in, and who is in goes on until the relay ends.
	s.apply(table.TCP)
	if _, _, err := s.connect(); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a new connection: %v", err)
	}
	c = conns[2][0]
	_, _ = c.Write([]byte{7})
	if _, err := c.Read(sent); err != nil || sent[0] != 7 {
		t.Errorf("an old connection: %v", err)
	}
	testkit.Must(t, s.Close())
	if _, err := c.Read(sent); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("after the end: %v", err)
	}
}

// Short connections, of which no server has more than another, are shared by weight.
func TestTurns(t *testing.T) {
	f := &front{}
	f.set([]table.Server{{Node: 1, Weight: 1}, {Node: 2, Weight: 4}, {Node: 3, Weight: 9, Bound: addrOf(9)}})
	for range 100 {
		f.choose(nil).active--
	}
	if len(f.servers) != 2 || f.servers[0].conns < 19 || f.servers[0].conns > 21 {
		t.Errorf("of %d servers the first got %d", len(f.servers), f.servers[0].conns)
	}
}

// The director's own programs can bind the port to all addresses, and the relay outlasts `nft flush ruleset`.
func TestDirectorServes(t *testing.T) {
	s := newSite(t)
	if s == nil {
		return
	}
	s.vip = netip.MustParseAddr("2001:db8::1")
	service := s.apply(table.TCP, 1)
	s.echo(1, netip.IPv6Unspecified())
	for want := range uint64(2) {
		testkit.Eventually(t, "a connection is relayed", func() bool {
			c, _, err := s.connect()
			testkit.Must(t, err)
			_ = c.Close()
			return s.traffic(service, 1).Conns > want
		})
		var c nftables.Conn
		c.FlushRuleset()
		testkit.Must(t, c.Flush())
	}
}

func TestDatagrams(t *testing.T) {
	s := newSite(t)
	if s == nil {
		return
	}
	for n := byte(1); n <= 2; n++ {
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addrOf(n), 80)))
		testkit.Must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		s.wg.Go(func() {
			for b, from, err := datagram(c); err == nil; b, from, err = datagram(c) {
				_, _ = c.WriteToUDPAddrPort(append(b, n), from)
			}
		})
	}
	client := func(port int) net.Conn {
		c, err := net.DialUDP("udp", &net.UDPAddr{Port: port}, net.UDPAddrFromAddrPort(netip.AddrPortFrom(s.vip, 80)))
		testkit.Must(t, err)
		return c
	}
	buffer := make([]byte, 1<<16)
	ask := func(c net.Conn, size int, want byte) { // 0: it is refused
		t.Helper()
		_, err := c.Write(make([]byte, size))
		testkit.Must(t, errors.Join(err, c.SetDeadline(time.Now().Add(testkit.Patience))))
		if n, err := c.Read(buffer); want == 0 != errors.Is(err, syscall.ECONNREFUSED) || want != 0 && (n != size+1 || buffer[size] != want) {
			t.Fatalf("%d bytes from node %d, want node %d: %v", n, buffer[size], want, err)
		}
	}
	a, b := client(1), client(2)
	s.apply(table.TCP, 1)
	ask(a, 1, 0)
	service := s.apply(table.UDP, 1, 1)
	for _, size := range []int{0, 1, 60000} {
		ask(a, size, 1)
		ask(b, size, 2)
	}
	s.apply(table.UDP, 1)
	ask(b, 1, 1)
	s.apply(table.UDP)
	ask(b, 1, 0)
	s.apply(table.UDP, 1)
	ask(b, 1, 1)
	for i := range maxFlows + 10 {
		c := client(1000 + i)
		ask(c, 1, 1)
		_ = c.Close()
	}
	if got := s.traffic(service, 1); got.Active != maxFlows {
		t.Errorf("the traffic is %+v", got)
	}
}

func TestTooManyPorts(t *testing.T) {
	s := newSite(t)
	if s == nil {
		return
	}
	s.echo(1, addrOf(1))
	all := table.Table{}
	for port := range uint16(maxFronts + 10) {
		all[table.Service{Proto: table.TCP, Port: port + 1}] = []table.Server{{Node: 1, Addr: addrOf(1), Weight: 1}}
	}
	all[table.Service{Proto: table.TCP, Port: 1}][0].Bound = s.vip
	if err := s.Apply(s.vip, all); err == nil || !strings.Contains(err.Error(), "only the lowest") {
		t.Errorf("Apply: %v", err)
	}
	s.mu.Lock()
	if s.fronts[s.vip][table.Service{Proto: table.TCP, Port: 1}] != nil {
		t.Error("a listener on the virtual address has a front")
	}
	s.mu.Unlock()
	if _, n, err := s.connect(); n != 1 {
		t.Errorf("port 80: %v", err)
	}
}
