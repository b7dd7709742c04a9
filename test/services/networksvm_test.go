package services_test

import (
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/vishvananda/netlink"

	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesTwoInterconnects: with strict rp_filter and a public network, an NFS root in WireGuard and connections
// through IPVS continue while the first interconnect is down.
func TestMachinesTwoInterconnects(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	const strict = "sysctl.net.ipv4.conf.all.rp_filter=1"
	first := harness.Network{Name: "ic0", Prefix: "10.55.0", Role: config.RoleInterconnect, Tag: 0x55}
	second, public := harness.SecondInterconnect(), harness.Network{Name: "public", Prefix: "192.0.2", Tag: 0x57}
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootNFS, Count: 2, Voters: 1, Files: map[string]string{"srv/answer": answerProgram(t)},
		Prepare: func(root string) error { return errors.Join(second.Configure(root), public.Configure(root)) }})
	o := &outsider{Netns: m.Netns(public.Name, "eth0", "192.0.2.200/24"), t: t, vip: "192.0.2.50"}
	s := &virtualSite{Machines: m, pids: map[id.Node]string{}, client: o}
	m.First = m.StartInstalled("first", 1, disk, second.Card(1), public.Card(1))
	m.Must(m.First, "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter")
	s.cvip(`directors = ["first"]`)
	m.InitCluster()
	m.WaitNetboot()
	m.Must(m.First, fmt.Sprintf("ssi addnode 52:54:00:55:00:02 --node 2 --address 10.55.0.2 --args '%s,mtu=9000 %s %s %s'",
		first.Param(2), second.Param(2), public.Param(2), strict))
	m.NetbootNode(2, second.Card(2), public.Card(2)).Start()
	m.WaitNFSRoot(2)
	m.ExpectLine(m.First, "ssi onnode 2 cat /proc/sys/net/ipv4/conf/all/rp_filter", "1")
	m.Must(m.First, "ssi onnode 2 grep ' / nfs.*addr=fd' /proc/mounts") // in the tunnel
	m.Must(m.First, "ssi port add 7000-7003")
	both := letters(1, 2)
	s.serve(1, 7000)
	s.serve(2, 7000)
	m.WaitOutput(m.First, "ssi cluster -v", "by direct routing")
	conns := o.reach("tcp", 7000, both...)
	transition := m.LastLine(m.First, "ssi cluster -v | grep transition:")
	works := func(when string, port int) {
		t.Helper()
		o.works(when, conns, both...)
		o.reach("tcp", port, both...)
		m.Must(m.First, "ssi onnode 2 sh -c 'head -c 300000 /dev/urandom | tee /srv/new | cksum >/srv/sum' && cksum </srv/new | cmp - /srv/sum")
	}

	m.FailFirstInterconnect()
	works("on the detour", 7000)
	m.RepairFirstInterconnect()
	works("after the repair", 7000)
	m.ExpectLine(m.First, "ssi cluster -v | grep transition:", transition)

	// The client is now in a network that node 2 reaches only through a gateway on the first interconnect.
	o.from = net.IP{198, 51, 100, 9}
	testkit.Must(t, o.Do(func() error {
		return netlink.AddrAdd(&netlink.Device{Name: "eth0"}, &netlink.Addr{IPNet: netlink.NewIPNet(o.from)})
	}))
	m.Must(m.First, "ip route add 198.51.100.9 dev public && ssi onnode 2 ip route add default via 10.55.0.51")
	s.cvip(`directors = ["first"]`, `forwarding = "masquerade"`, `gateway = "10.55.0.51"`)
	m.WaitOutput(m.First, "ssi cluster -v", "by masquerading")
	s.serve(1, 7002)
	s.serve(2, 7002)
	conns = o.reach("tcp", 7002, both...)
	m.FailFirstInterconnect()
	works("masqueraded on the detour", 7002)
	m.RepairFirstInterconnect()
	works("masqueraded after the repair", 7002)
	m.WaitOutput(m.First, "ssi onnode 2 ip route get 198.51.100.9", "via 10.55.0.51")
}
