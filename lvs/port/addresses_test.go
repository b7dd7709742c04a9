package port

import (
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestOtherAddress(t *testing.T) {
	addrs := []netlink.Addr{}
	for _, c := range []struct {
		text        string
		link, flags int
		want        string
	}{
		{"192.0.2.1/24", 2, 0, "invalid IP"},
		{"fe80::1/64", 2, 0, "invalid IP"},
		{"fd00::50/128", 1, 0, "invalid IP"},
		{"fd00::60/128", 2, 0, "invalid IP"},
		{"fd09::1/64", 4, 0, "invalid IP"},
		{"fd00::77/64", 3, unix.IFA_F_TEMPORARY, "invalid IP"},
		{"fd00::1/64", 3, 0, "fd00::1"},
		{"fd01::1/64", 2, 0, "fd01::1"},
	} {
		a, err := netlink.ParseAddr(c.text)
		testkit.Must(t, err)
		a.LinkIndex, a.Flags = c.link, c.flags
		addrs = append(addrs, *a)
		if got := otherAddress(addrs, ownAddr(), netip.MustParseAddr("fd00::50")); got.String() != c.want {
			t.Errorf("after adding %s: got %s, want %s", c.text, got, c.want)
		}
	}
}
