package services_test

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// addressSite is a lab whose service "ip" has an address on node 2, and a client of that address.
type addressSite struct {
	*harness.Cluster
	client *outsider
}

func startAddressSite(t *testing.T, address string) addressSite {
	c := harness.StartServices(t, 3, vmtest.Services, func(root string) {
		harness.Compile(t, root+"/usr/local/bin/answer", "testdata/answer.c")
	})
	s := addressSite{c, newOutsider(c)}
	s.client.vip = address
	c.WaitSystemd(3)
	for _, n := range harness.FirstNodes(3) {
		c.Script(n, fmt.Sprintf("ip address add fd85::%d/64 dev eth0 nodad", n))
	}
	testkit.Must(t, s.client.Do(func() error {
		link, err := netlink.LinkByName("eth0")
		testkit.Must(t, err)
		return netlink.AddrAdd(link, &netlink.Addr{Flags: unix.IFA_F_NODAD,
			IPNet: &net.IPNet{IP: net.ParseIP("fd85::200"), Mask: net.CIDRMask(64, 128)}})
	}))
	c.Script(1, "ssi service run --name ip --place 2 sleep infinity && ssi service place ip any --address "+address)
	c.WaitOutput(2, "ip address", address)
	return s
}

// serve starts a server on node 2 and returns its PID.
func (s addressSite) serve(args ...string) string {
	return strings.TrimSpace(s.RunLogin(2, "", append([]string{"answer"}, args...)...).Stdout)
}

func (s addressSite) hostOf(pid string) id.Node {
	host, err := id.ParseNode(strings.TrimSpace(s.Script(1, "where_pid "+pid)))
	testkit.Must(s.T, err)
	return host
}

// TestDrainMovesServiceAddress: the clients of jobs that use the address of a service see no error in a drain.
func TestDrainMovesServiceAddress(t *testing.T) {
	t.Parallel()
	for name, addresses := range map[string][2]string{"IPv4": {"10.85.0.210", "0.0.0.0"}, "IPv6": {"fd85::210", "::"}} {
		t.Run(name, func(t *testing.T) {
			testkit.Rotate(t)
			t.Parallel()
			s := startAddressSite(t, addresses[0])
			o := s.client
			pid := s.serve("7000", "b", o.vip)
			s.serve("7002", "w", addresses[1])
			bound, datagrams, wildcard := o.reach("tcp", 7000, "b"), o.reach("udp", 7000, "b"), o.reach("tcp", 7002, "w")
			stopBound, stopWildcard := o.keepConnecting(7000, "b"), o.keepConnecting(7002, "w")
			works := func(when string) {
				t.Helper()
				o.works(when, bound, "b")
				o.works(when, wildcard, "w")
				o.works(when, datagrams, "b")
			}

			s.Expect(nil, "ssi drain -n 2", "and the address "+o.vip+`(?s:.*)Node 2 could be drained`)
			s.Expect(nil, "ssi drain 2", "and the address "+o.vip+`(?s:.*)Node 2 is drained`)
			works("after the drain")
			s.Expect(nil, "ssi undrain -n 2", "could move .* and the address "+o.vip)
			s.Script(1, "ssi undrain 2")
			testkit.Equal(t, "the node after the undrain", s.hostOf(pid), 2)
			works("after the undrain")
			s.Script(1, "ssi drain 2")
			testkit.Must(t, s.Crash(s.Context(), 2))
			works("without the drained node")
			stopBound()
			stopWildcard()
		})
	}
}

// TestDrainKeepsServiceAddress: a drain that cannot move an address with its job changes nothing.
func TestDrainKeepsServiceAddress(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	s := startAddressSite(t, "10.85.0.210")
	o := s.client
	pid := s.serve("7000", "b", o.vip)
	conns := o.reach("tcp", 7000, "b")
	refused := func(why string) {
		t.Helper()
		s.ExpectStatus(nil, "ssi drain -n 2", 1, why, "work would be lost")
		s.ExpectStatus(nil, "ssi drain 2", 1, why, "work would be lost")
		s.WaitState(1, 2, api.Up)
		o.works(why, conns, "b")
		err := o.askOnce(7999, "")
		if err == nil || !strings.Contains(err.Error(), "refused") {
			t.Errorf("a client of a closed port: %v", err)
		}
	}
	s.Script(1, "ssi service place ip 2 --address "+o.vip)
	refused("fixed placement")
	s.Script(1, "ssi service place ip any --address "+o.vip)

	s.Script(1, "migrate -j 3 "+pid)
	refused("sockets of migrated processes on the address of a service")
	s.Script(1, "migrate -j 2 "+pid)

	s.Script(1, "migrate 3 "+pid+" && ssi drain 2") // the drain gathers the job
	testkit.Equal(t, "the node after the drain", s.hostOf(pid), 3)
	o.works("after the drain", conns, "b")

	// A command of another node returns there with the address.
	s.Script(1, "ssi undrain 2 && kill "+pid)
	s.WaitOutput(1, "pgrep -x answer || echo none", "none")
	pid = s.Script(1, "nohup onnode 2 answer 7002 w 0.0.0.0 foreground </dev/null >/dev/null 2>&1 & echo $!")
	conns = o.reach("tcp", 7002, "w")
	s.Script(1, "ssi drain 2")
	testkit.Equal(t, "the node of the command", s.hostOf(pid), 1)
	testkit.Must(t, s.Crash(s.Context(), 2))
	o.works("after the command's return", conns, "w")
	testkit.Must(t, o.askOnce(7002, "w"))
}
