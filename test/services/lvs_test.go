package services_test

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/lab"
	"ssi/test/harness"
)

const labVIP = "10.85.0.250"

// startVirtual starts a three-node lab and an external client with the addresses 10.85.0.200 and .251. It also returns
// the path of the compiled testdata/answer.c on the nodes.
func startVirtual(t *testing.T, change ...func(*lab.Options)) (c *harness.Cluster, o *outsider, answer string) {
	t.Helper()
	answer = filepath.Join(testkit.Dir(t), "answer")
	harness.Compile(t, answer, "testdata/answer.c")
	c = harness.Start(t, 3, append(change, func(o *lab.Options) { o.Share = []string{filepath.Dir(answer)} })...)
	return c, newOutsider(c), answer
}

// newOutsider connects the client of startVirtual to a lab.
func newOutsider(c *harness.Cluster) *outsider {
	t := c.T
	t.Helper()
	status, err := c.Status(c.Context())
	testkit.Must(t, err)
	ns, err := vm.NewNetns()
	testkit.Must(t, err)
	t.Cleanup(func() { _ = ns.Close() })
	testkit.Must(t, ns.Do(func() error {
		cable := netlink.NewVeth(netlink.NewLinkAttrs())
		cable.Name, cable.PeerName, cable.PeerNamespace = "eth0", "outside", netlink.NsPid(status.PID)
		cable.HardwareAddr = net.HardwareAddr{2, 0, 0, 0, 0, 200}
		testkit.Must(t, netlink.LinkAdd(cable))
		for _, last := range []byte{200, 251} {
			testkit.Must(t, netlink.AddrAdd(cable,
				&netlink.Addr{IPNet: &net.IPNet{IP: net.IP{10, 85, 0, last}, Mask: net.CIDRMask(24, 32)}}))
		}
		return netlink.LinkSetUp(cable)
	}))
	inside, err := netns.GetFromPid(status.PID)
	testkit.Must(t, err)
	defer inside.Close()
	h, err := netlink.NewHandleAt(inside)
	testkit.Must(t, err)
	defer h.Close()
	bridge, err := h.LinkByName("lab0")
	testkit.Must(t, err)
	port, err := h.LinkByName("outside")
	testkit.Must(t, err)
	testkit.Must(t, h.LinkSetMaster(port, bridge))
	testkit.Must(t, h.LinkSetUp(port))
	return &outsider{Netns: ns, t: t, vip: labVIP}
}

// accepts waits until a node takes packets for the virtual address, or does not.
func accepts(c *harness.Cluster, n id.Node, want bool) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("node %d has the address: %v", n, want), func() bool {
		return strings.Contains(c.Must(n, "ip", "address"), labVIP) == want
	})
}

// TestDirectorFails: another node takes over when the director is cut off, stopped or powered off. The former director
// then stays silent, even if a client can reach it.
func TestDirectorFails(t *testing.T) {
	t.Parallel()
	c, o, answer := startVirtual(t)
	heard := o.listen(labVIP, 5*time.Millisecond)
	c.SetCVIP(3, `address = ["`+labVIP+`"]`)
	c.Must(1, "ssi", "port", "add", "7000")
	for _, n := range harness.FirstNodes(3) {
		c.Must(n, answer, "7000", n.String())
	}
	o.reach("tcp", 7000, letters(harness.FirstNodes(3)...)...)

	// fail injects a fault into the director, and returns that node and the others.
	fail := func(how string, do func(id.Node, []id.Node)) (id.Node, []id.Node) {
		old, _ := heard.after(t, 0)
		others := slices.DeleteFunc(harness.FirstNodes(3), func(n id.Node) bool { return n == old })
		before := len(heard.all())
		do(old, others)
		heard.after(t, old)
		o.reach("tcp", 7000, letters(others...)...)
		if how != "off" {
			accepts(c, old, false)
		}
		if since := heard.all()[before:]; slices.Contains(since, old) {
			t.Fatalf("node %d was %s, and then these answered: %v", old, how, since)
		}
		return old, others
	}
	old, others := fail("cut off", func(n id.Node, others []id.Node) {
		for _, other := range others {
			testkit.Must(t, c.Cut(c.Context(), n, other, false))
		}
	})
	for _, other := range others {
		testkit.Must(t, c.Heal(c.Context(), old, other))
	}
	c.WaitServing(harness.FirstNodes(3))
	old, _ = fail("stopped", func(n id.Node, _ []id.Node) { c.Must(n, "pkill", "-STOP", "-xf", "ssi node") })
	c.Must(old, "pkill", "-CONT", "-xf", "ssi node")
	c.WaitState(old%3+1, old, api.Up)
	c.WaitServing(harness.FirstNodes(3))
	fail("off", func(n id.Node, _ []id.Node) { testkit.Must(t, c.Crash(c.Context(), n)) })
}

// TestDrainHandsOverConnections: a drain succeeds only when the packets of a virtual address no longer pass through the
// node. A lab has no IPVS, so the client's route stands for the director.
func TestDrainHandsOverConnections(t *testing.T) {
	t.Parallel()
	c, o, answer := startVirtual(t, harness.WithProfile("wan"))
	o.vip = "192.0.2.50"
	direct := func(n id.Node) {
		testkit.Must(t, o.Do(func() error {
			return netlink.RouteReplace(&netlink.Route{Dst: netlink.NewIPNet(net.ParseIP(o.vip)), Gw: net.IP{10, 85, 0, byte(n)}})
		}))
	}
	for _, n := range harness.FirstNodes(3) {
		c.Must(n, "ip", "address", "add", o.vip+"/32", "dev", "lo")
	}
	pid := strings.TrimSpace(c.RunLogin(2, "", answer, "7000", "2").Stdout)
	direct(2)
	conns := o.reach("tcp", 7000, "2")
	drain := func(n id.Node) (host id.Node) {
		c.ExpectStatus(nil, fmt.Sprint("ssi drain ", n, " 2>&1"), 1, "1 connections of migrated processes to a virtual address", "^$")
		o.works("before the redirection", conns, "2")
		host, err := id.ParseNode(strings.TrimSpace(c.Script(1, "where_pid "+pid)))
		testkit.Must(t, err)
		c.KillDaemon(host, "rexecd")
		o.works("after a crash of rexecd", conns, "2")
		direct(host) // the idle client must be probed
		c.Script(1, fmt.Sprint("ssi drain ", n))
		return host
	}
	host := drain(2)
	c.Script(1, "ssi undrain 2")
	o.works("after the return", conns, "2")
	if back := drain(host); back != 2 {
		t.Fatalf("the server is on node %d", back)
	}
	testkit.Must(t, c.Crash(c.Context(), host))
	o.works("without the former owner", conns, "2")
}

// TestVirtualAddress: addresses that are already in use are reported and not claimed. A free address is served by all
// nodes, including migrating programs. Only permitted nodes become director. Removing the [cvip] table leaves nothing
// behind.
func TestVirtualAddress(t *testing.T) {
	t.Parallel()
	c, o, answer := startVirtual(t, harness.WithProfile("wan"))
	heard, taken := o.listen(labVIP, 0), o.listen("10.85.0.251", 5*time.Millisecond)
	c.SetCVIP(3, `address = ["10.85.0.251", "10.85.0.2", "`+labVIP+`"]`+"\ndirectors = [\"node2\"]")
	c.WaitLog(2, "this machine uses the address 10.85.0.2")
	c.SetCVIP(3, `address = ["10.85.0.251", "`+labVIP+`"]`+"\ndirectors = [\"node2\"]")
	c.WaitMatch(1, "cluster -v", "another machine uses the address 10.85.0.251: 02:00:00:00:00:c8")
	c.Must(1, "ssi", "port", "add", "7000-7001", "7000/udp")
	pids := map[id.Node]string{}
	for _, n := range harness.FirstNodes(3) {
		pids[n] = strings.TrimSpace(c.RunLogin(n, "", answer, "7000", n.String()).Stdout)
	}
	all := letters(harness.FirstNodes(3)...)
	conns := o.reach("tcp", 7000, all...)
	o.reach("udp", 7000, all...)
	o.drains(conns["1"], 7000)

	for _, move := range [][2]id.Node{{1, 2}, {2, 3}, {1, 3}, {1, 1}} { // the server's home node, and the target
		c.WaitMatch(1, fmt.Sprintf("migrate %d %s && where_pid %[2]s", move[1], pids[move[0]]), fmt.Sprintf(`(?m)^%d$`, move[1]))
		o.works(fmt.Sprint("after the move ", move), conns, all...)
		o.reach("tcp", 7000, all...)
	}
	o.reach("udp", 7000, all...)

	c.SetCVIP(3, `address = ["`+labVIP+`"]`+"\ndirectors = [\"1\"]")
	heard.after(t, 2)
	o.reach("tcp", 7000, "1", "3")
	if !slices.Equal(heard.all(), []id.Node{2, 1}) || len(taken.all()) > 0 {
		t.Errorf("the directors were %v, and %v answered for the address of another machine", heard.all(), taken.all())
	}
	c.SetCVIP(3, `address = ["`+labVIP+`"]`+"\ninterface = \"eth7\"")
	c.WaitMatch(1, "cluster -v", "there is no director, and this node cannot become one: there is no Ethernet interface eth7")
	c.SetCVIP(3, "")
	for _, n := range harness.FirstNodes(3) {
		accepts(c, n, false)
	}
}
