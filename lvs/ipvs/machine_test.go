package ipvs

import (
	"io"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/netconf"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/lvs/table"
	"ssi/netboot/initramfs"
)

const inside = "SSI_TEST_IN_MACHINE"

func forwarded() vmtest.Inside {
	return vmtest.Inside{Test: "TestForward", Modules: append(Modules(), "veth", "bridge"), Env: inside}
}

func TestMain(m *testing.M) { forwarded().Main(m) }

// TestMachineForward runs TestForward in a machine.
func TestMachineForward(t *testing.T) {
	testkit.Rotate(t)
	forwarded().Run(t, func(binary, tree string, modules []string, image string) error {
		_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules}, image)
		return err
	})
}

// host is a network namespace with the address 10.0.0.N on a bridge.
type host struct {
	*vm.Netns
	table.Server
	t    *testing.T
	link *net.Interface
}

func newHost(t *testing.T, bridge netlink.Link, n id.Node) *host {
	ns, err := vm.NewNetns()
	testkit.Must(t, err)
	h := &host{Netns: ns, t: t, Node: n, Addr: netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}), Weight: 1}
	cable := netlink.NewVeth(netlink.NewLinkAttrs())
	cable.Name, cable.PeerName, cable.PeerNamespace = "eth0", "port"+n.String(), netlink.NsPid(1)
	h.do(func() error { return netlink.LinkAdd(cable) })
	h.address(h.Addr.String() + "/24")
	h.do(func() error { return netlink.LinkSetUp(cable) })
	h.do(func() (err error) { h.link, err = net.InterfaceByName("eth0"); return err })
	port, err := netlink.LinkByName(cable.PeerName)
	testkit.Must(t, err)
	testkit.Must(t, netlink.LinkSetMaster(port, bridge))
	testkit.Must(t, netlink.LinkSetUp(port))
	return h
}

func (h *host) do(f func() error) {
	h.t.Helper()
	testkit.Must(h.t, h.Do(f))
}

func (h *host) address(text string) {
	a, err := netlink.ParseAddr(text)
	testkit.Must(h.t, err)
	a.Flags = unix.IFA_F_NODAD
	h.do(func() error { return netlink.AddrAdd(&netlink.Device{Name: "eth0"}, a) })
}

// serve answers each byte on port 80 with the number of the host, until the machine is off.
func (h *host) serve() {
	var l net.Listener
	h.do(func() (err error) { l, err = net.Listen("tcp", ":80"); return err })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				for _, err := conn.Read([]byte{0}); err == nil; _, err = conn.Read([]byte{0}) {
					_, _ = conn.Write([]byte{byte(h.Node)})
				}
			}()
		}
	}()
}

func (h *host) open(alive func(id.Node) bool, r Role) (k *Kernel) {
	h.do(func() (err error) { k, err = Open(alive); return err })
	h.do(func() error { return k.SetRole(r) })
	return k
}

func (h *host) respond(addr netip.Addr) (r *netconf.Responder) {
	h.do(func() (err error) { r, err = netconf.Respond(h.link, addr, func() bool { return true }); return err })
	return r
}

func (h *host) file(name string) string {
	var b []byte
	h.do(func() (err error) { b, err = os.ReadFile("/proc/thread-self/net/" + name); return err })
	return string(b)
}

// who tells the server of a connection; 0 if it has none.
func who(conn net.Conn) id.Node {
	_ = conn.SetDeadline(time.Now().Add(testkit.Patience))
	b := []byte{0}
	if _, err := conn.Write(b); err == nil {
		_, _ = io.ReadFull(conn, b)
	}
	return id.Node(b[0])
}

func TestForward(t *testing.T) {
	if os.Getenv(inside) == "" {
		t.Skip("skipped: TestMachineForward runs it in a kernel of its own")
	}
	bridge := &netlink.Bridge{LinkAttrs: netlink.NewLinkAttrs(), MulticastSnooping: new(false)}
	bridge.Name = "br0"
	testkit.Must(t, netlink.LinkAdd(bridge))
	testkit.Must(t, netlink.LinkSetUp(bridge))
	t.Run("IPv4", func(t *testing.T) { forwardIPv4(t, bridge) })
	t.Run("IPv6", func(t *testing.T) { forwardIPv6(t, bridge) })
}

// forwardIPv6 checks direct routing, a failover with IPv6 sync messages, and masquerading.
func forwardIPv6(t *testing.T, bridge netlink.Link) {
	one, two, three, client := newHost(t, bridge, 11), newHost(t, bridge, 12), newHost(t, bridge, 13), newHost(t, bridge, 19)
	vip, web := netip.MustParseAddr("fd00::50"), table.Service{Proto: table.TCP, Port: 80}
	onlyIPv4 := three.Server
	onlyIPv4.DualStack = true
	for _, h := range []*host{one, two, three, client} {
		h.Addr = netip.MustParseAddr("fd00::" + h.Node.String())
		h.address(h.Addr.String() + "/64")
		h.do(func() error { return netlink.LinkSetUp(&netlink.Device{Name: "lo"}) })
		if h != client {
			h.serve()
			h.do(func() error { return netconf.Accept([]netip.Addr{vip}, 0) })
		}
	}
	dialer := net.Dialer{Timeout: testkit.Patience}
	dial := func() (conn net.Conn) {
		client.do(func() (err error) { conn, err = dialer.Dial("tcp", "[fd00::50]:80"); return err })
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	alive, role := func(id.Node) bool { return true }, Role{Link: "eth0", SyncID: 60, IPv6: true}
	second := two.open(alive, role)
	role.Directs = true
	first := one.open(alive, role)
	if first.Apply(vip, table.Table{web: {{Node: 13, Addr: onlyIPv4.Addr}}}) == nil {
		t.Error("a node without an IPv6 address is not reported")
	}
	for _, k := range []*Kernel{first, second} {
		testkit.Must(t, k.Apply(vip, table.Table{web: {onlyIPv4, three.Server}}))
	}
	voice := one.respond(vip)
	conn := dial()
	testkit.Eventually(t, "the backup knows the connection", func() bool {
		return who(conn) == 13 && strings.Contains(two.file("ip_vs_conn"), "ESTABLISHED")
	})
	voice.Close()
	one.do(func() error { return netconf.Accept(nil, 0) })
	one.do(first.Close)
	second = two.open(alive, role) // adopts the service
	testkit.Must(t, second.Apply(vip, table.Table{web: {three.Server}}))
	defer two.respond(vip).Close()
	if who(conn) != 13 {
		t.Fatalf("the connection after the failover:\n%s", two.file("ip_vs_conn"))
	}

	client.address("fd09::9/64")
	two.address("fd09::2/64")
	dialer.LocalAddr = &net.TCPAddr{IP: net.ParseIP("fd09::9")}
	gateway := netip.MustParseAddr("fd00::51")
	three.do(func() error { return netconf.Accept(nil, 0) })
	three.do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: gateway.AsSlice()}) })
	// Package lvs sets this and forwarding.
	three.do(func() error { return os.WriteFile("/proc/sys/net/ipv6/conf/eth0/accept_redirects", []byte("0"), 0) })
	two.do(func() error { return netconf.Accept([]netip.Addr{vip, gateway}, time.Hour) })
	two.do(func() error { return os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding", []byte("1"), 0) })
	defer two.respond(gateway).Close()
	role.Masquerade = true
	two.do(func() error { return second.SetRole(role) })
	testkit.Must(t, second.Apply(vip, table.Table{web: {three.Server}}))
	if who(dial()) != 13 {
		t.Errorf("masquerading:\n%s", two.file("ip_vs"))
	}
}

func forwardIPv4(t *testing.T, bridge netlink.Link) {
	one, two, three, client := newHost(t, bridge, 1), newHost(t, bridge, 2), newHost(t, bridge, 3), newHost(t, bridge, 9)
	vip, web := netip.MustParseAddr("10.0.0.50"), table.Service{Proto: table.TCP, Port: 80}
	for _, h := range []*host{one, two, three} {
		h.serve()
		h.do(func() error { return netconf.Accept([]netip.Addr{vip}, 0) })
	}
	apply := func(k *Kernel, servers ...table.Server) {
		t.Helper()
		testkit.Must(t, k.Apply(vip, table.Table{web: servers}))
	}
	dialer := net.Dialer{Timeout: testkit.Patience}
	dial := func(times int) map[id.Node]net.Conn {
		t.Helper()
		conns := map[id.Node]net.Conn{}
		for range times {
			var conn net.Conn
			client.do(func() (err error) { conn, err = dialer.Dial("tcp", "10.0.0.50:80"); return err })
			t.Cleanup(func() { _ = conn.Close() })
			conns[who(conn)] = conn
		}
		return conns
	}
	dead := id.Node(0)
	alive := func(n id.Node) bool { return n != dead }
	directs, follows := Role{Directs: true, Link: "eth0", SyncID: 50}, Role{Link: "eth0", SyncID: 50}

	first, second := one.open(alive, directs), two.open(alive, follows)
	apply(first, one.Server, two.Server, three.Server)
	apply(second, one.Server, two.Server, three.Server)
	voice := one.respond(vip)
	conns := dial(3)
	if conns[1] == nil || conns[2] == nil || conns[3] == nil {
		t.Fatalf("three connections went to %v\n%s", conns, one.file("ip_vs"))
	}
	if stats, err := first.Stats(); err != nil || stats[web][3].Active != 1 {
		t.Errorf("stats: %v, %v", stats, err)
	}

	// One more connection sends nothing at all.
	client.do(func() error {
		conn, err := dialer.Dial("tcp", "10.0.0.50:80")
		t.Cleanup(func() { _ = conn.Close() })
		return err
	})
	lasting := regexp.MustCompile(`ESTABLISHED +10[0-9]{3}\b`)
	testkit.Eventually(t, "the backup keeps all connections for longer than TCP's keepalive time", func() bool {
		return len(lasting.FindAllString(two.file("ip_vs_conn"), -1)) == 4
	})
	voice.Close()
	one.do(func() error { return netconf.Accept(nil, 0) })
	one.do(first.Close)
	if left := one.file("ip_vs"); strings.Contains(left, "TCP") {
		t.Errorf("after Close:\n%s", left)
	}
	dead = 1
	two.do(func() error { return second.SetRole(directs) })
	apply(second, two.Server, three.Server)
	defer two.respond(vip).Close()
	if who(conns[2]) != 2 || who(conns[3]) != 3 || who(conns[1]) != 0 {
		t.Fatalf("the connections after the director:\n%s", two.file("ip_vs_conn"))
	}

	second = two.open(alive, directs) // the next daemon
	apply(second, two.Server)
	if more := dial(3); who(conns[3]) != 3 || len(more) != 1 || more[2] == nil {
		t.Errorf("a server that listens no more:\n%s", two.file("ip_vs"))
	}
	bound := three.Server
	bound.Bound = bound.Addr
	apply(second, two.Server, bound)
	if more := dial(3); more[3] != nil {
		t.Error("direct routing to a server that does not listen on the virtual address")
	}

	// The client is in another network, to which only the director has a way.
	client.address("192.0.2.9/24")
	two.address("192.0.2.2/24")
	dialer.LocalAddr = &net.TCPAddr{IP: net.IP{192, 0, 2, 9}}
	gateway := netip.MustParseAddr("10.0.0.51")
	three.do(func() error { return netconf.Accept(nil, 0) })
	three.do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: gateway.AsSlice()}) })
	two.do(func() error { return netconf.Accept([]netip.Addr{vip, gateway}, time.Hour) })
	two.do(func() error { return os.WriteFile("/proc/sys/net/ipv4/conf/eth0/forwarding", []byte("1"), 0) })
	defer two.respond(gateway).Close()
	directs.Masquerade = true
	two.do(func() error { return second.SetRole(directs) })
	for _, to := range []table.Server{bound, two.Server} {
		apply(second, to)
		if conn := dial(1)[to.Node]; conn == nil || who(conn) != to.Node {
			t.Errorf("masquerading to node %d:\n%s", to.Node, two.file("ip_vs"))
		}
	}
}
