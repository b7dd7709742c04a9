package services_test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

const machinesVIP = "10.55.0.50"

// virtualSite is a client and three machines with a server each. The two diskless machines may be director.
type virtualSite struct {
	*harness.Machines
	client *outsider
	heard  *voices
	nodes  map[id.Node]*vmtest.Machine
	pids   map[id.Node]string // of the servers
}

func answerProgram(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "answer")
	harness.Compile(t, path, "testdata/answer.c")
	program, err := os.ReadFile(path)
	testkit.Must(t, err)
	return string(program)
}

func newVirtualSite(t *testing.T, packages ...string) *virtualSite {
	t.Helper()
	s := newIdleVirtualSite(t, packages...)
	for _, n := range harness.FirstNodes(3) {
		s.serve(n, 7000)
	}
	return s
}

// newIdleVirtualSite is like newVirtualSite, but starts no servers.
func newIdleVirtualSite(t *testing.T, packages ...string) *virtualSite {
	t.Helper()
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootNFS, Count: 3, Voters: 1, Packages: packages,
		Files: map[string]string{"srv/answer": answerProgram(t), "srv/keepalived": keepalived}})
	s := &virtualSite{Machines: m, nodes: map[id.Node]*vmtest.Machine{}, pids: map[id.Node]string{},
		client: &outsider{Netns: m.Netns("ic", "eth0", "10.55.0.200/24"), t: t, vip: machinesVIP}}
	s.heard = s.client.listen(machinesVIP, 0)
	m.First = m.StartInstalled("first", 1, disk)
	s.cvip(`directors = ["2", "3"]`)
	m.InitCluster()
	m.WaitNetboot()
	for _, n := range []int{2, 3} {
		m.Must(m.First, fmt.Sprintf("ssi addnode 52:54:00:55:00:0%d --node %[1]d", n))
		s.nodes[id.Node(n)] = m.NetbootNode(n)
		s.nodes[id.Node(n)].Start()
	}
	m.WaitNFSRoot(2)
	m.WaitNFSRoot(3)
	m.Must(m.First, "ssi port add 7000-7003 7000/udp")
	return s
}

// cvip configures the virtual address and these settings on the first machine, and restarts its daemon.
func (s *virtualSite) cvip(lines ...string) {
	s.Must(s.First, fmt.Sprintf(`sed -i '/^.cvip/,$d' /etc/ssi/ssi.toml; printf '%%s\n' "[cvip]" 'address = ["%s"]' '%s' >>/etc/ssi/ssi.toml`,
		s.client.vip, strings.Join(lines, "' '")))
	s.Must(s.First, "pkill -9 -xf 'ssi node'")
}

func (s *virtualSite) serve(n id.Node, port int) {
	out := s.Must(s.First, fmt.Sprintf("echo pid=$(ssi onnode %d /srv/answer %d %[1]d)", n, port))
	s.pids[n] = regexp.MustCompile(`pid=(\d+)`).FindStringSubmatch(out)[1]
}

// synced waits until a connection's state has been synced to node n.
func (s *virtualSite) synced(n id.Node, conn net.Conn) {
	s.T.Helper()
	for range 50 { // the director syncs a connection every 50 packets
		_, err := order(conn, "?", testkit.Patience)
		testkit.Must(s.T, err)
	}
	s.WaitOutput(s.First, fmt.Sprintf("ssi onnode %d grep ' %04X ' /proc/net/ip_vs_conn", n, conn.LocalAddr().(*net.TCPAddr).Port), "ESTABLISHED")
}

// TestMachinesLVS: with IPVS, connections survive server migrations and a power cut of the director. The test then
// checks masquerading.
func TestMachinesLVS(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	s := newVirtualSite(t)
	o, all := s.client, letters(harness.FirstNodes(3)...)
	director, _ := s.heard.after(t, 0)
	backup := 5 - director
	s.WaitOutput(s.First, "ssi cluster -v", "by direct routing")
	conns := o.reach("tcp", 7000, all...)
	o.reach("udp", 7000, all...)
	o.drains(conns["1"], 7000)
	t.Log(s.Must(s.First, "ssi port ls"))

	for n, to := range map[id.Node]id.Node{1: backup, director: 1} {
		s.Must(s.First, fmt.Sprintf("ssi migrate %d %s", to, s.pids[n]))
		s.ExpectLine(s.First, "ssi where_pid "+s.pids[n], to.String())
		o.works("after a move", conns, all...)
		o.reach("tcp", 7000, all...)
		o.reach("udp", 7000, all...)
	}

	left := letters(1, backup)
	for _, letter := range left {
		s.synced(backup, conns[letter])
	}
	s.nodes[director].Cut()
	s.heard.after(t, director)
	o.works("after the director", conns, left...)
	o.reach("tcp", 7000, left...)
	if heard := s.heard.all(); len(heard) != 2 {
		t.Errorf("these spoke for the address: %v", heard)
	}

	// The client is now in another network, to which only the director has a route.
	o.from = net.IP{192, 0, 2, 9}
	testkit.Must(t, o.Do(func() error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		return netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: o.from, Mask: net.CIDRMask(32, 32)}})
	}))
	s.Must(s.First, fmt.Sprintf("ip route add 192.0.2.9 dev ic0 && ssi onnode %d ip route add 192.0.2.9 via 10.55.0.51", backup))
	s.cvip(`directors = ["first"]`, `forwarding = "masquerade"`, `gateway = "10.55.0.51"`)
	s.WaitOutput(s.First, "ssi cluster -v", "by masquerading")
	s.serve(1, 7002)
	s.serve(backup, 7002)
	conns = o.reach("tcp", 7002, left...)
	s.WaitOutput(s.First, "cat /proc/net/ip_vs", "Masq")
	s.ExpectLine(s.First, fmt.Sprintf("ssi onnode %d sh -c 'ip address | grep -c %s; grep -c TCP /proc/net/ip_vs' | xargs", backup, machinesVIP), "0 0")
	s.Must(s.First, "ssi migrate 1 "+s.pids[backup])
	o.works("after a move", conns, left...)
	o.reach("tcp", 7002, left...)
}
