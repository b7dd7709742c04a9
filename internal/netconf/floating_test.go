package netconf

import (
	"errors"
	"net"
	"net/netip"
	"testing"

	"ssi/internal/testkit"

	"github.com/vishvananda/netlink"
)

// An address goes to the machine that takes it, when no other one has it, and its neighbours know at once.
func TestFloating(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	e := newElsewhere(t)
	cable(t, "eth0", "far0", e)
	m, _ := start(t, Options{Interfaces: parse(t, "[[interface]]\nname = \"eth0\"\naddress = [\"10.0.0.1/24\"]")})
	testkit.Eventually(t, "the network", func() bool { return has(t, "eth0", "10.0.0.1/24") && settled(t, m) })
	wanted := netip.MustParsePrefix("10.0.0.50/24")
	theirs := &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix("10.0.0.50/32"))}
	var far netlink.Link
	old := net.HardwareAddr{2, 0, 0, 0, 0, 9} // of the machine that had it
	e.do(func() {
		var err error
		far, err = netlink.LinkByName("far0")
		testkit.Must(t, err)
		testkit.Must(t, netlink.AddrAdd(far, theirs))
	})
	if err := TakeFloating(t.Context(), wanted); !errors.Is(err, errTaken) || has(t, "eth0", "10.0.0.50/32") {
		t.Errorf("an address that another machine uses: %v", err)
	}
	if err := TakeFloating(t.Context(), netip.MustParsePrefix("10.9.0.50/24")); err == nil {
		t.Error("an address of another network")
	}
	e.do(func() {
		testkit.Must(t, netlink.AddrDel(far, theirs))
		testkit.Must(t, netlink.AddrAdd(far, &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix("10.0.0.2/24"))}))
		testkit.Must(t, netlink.NeighSet(&netlink.Neigh{LinkIndex: far.Attrs().Index, State: netlink.NUD_STALE, IP: theirs.IP, HardwareAddr: old}))
	})
	testkit.Must(t, TakeFloating(t.Context(), wanted))
	testkit.Must(t, TakeFloating(t.Context(), wanted)) // it has it
	near, err := netlink.LinkByName("eth0")
	testkit.Must(t, err)
	e.do(func() {
		known, err := netlink.NeighList(far.Attrs().Index, netlink.FAMILY_V4)
		testkit.Must(t, err)
		for _, n := range known {
			if n.IP.Equal(theirs.IP) && n.HardwareAddr.String() != near.Attrs().HardwareAddr.String() {
				t.Errorf("a neighbour still believes that %s has it", n.HardwareAddr)
			}
		}
	})
	// Whoever keeps the network as it is configured lets it be.
	testkit.Must(t, netlink.AddrAdd(near, &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix("10.0.0.77/32"))}))
	testkit.Eventually(t, "what is not configured goes", func() bool { return !has(t, "eth0", "10.0.0.77/32") })
	if !has(t, "eth0", "10.0.0.50/32") {
		t.Error("it was taken away")
	}
	testkit.Must(t, DropFloating(wanted.Addr()))
	testkit.Must(t, DropFloating(netip.MustParseAddr("10.0.0.1"))) // not one of these
	if has(t, "eth0", "10.0.0.50/32") || !has(t, "eth0", "10.0.0.1/24") {
		t.Error("it stays, or another one went")
	}
}
