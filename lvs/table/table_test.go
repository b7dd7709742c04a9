package table

import (
	"net/netip"
	"slices"
	"testing"
)

func TestFor(t *testing.T) {
	web := Service{TCP, 80}
	one4, one6 := Server{Node: 1, Addr: netip.MustParseAddr("10.0.0.1")}, Server{Node: 1, Addr: netip.MustParseAddr("fd00::1")}
	two4 := Server{Node: 2, Addr: netip.MustParseAddr("10.0.0.2")}
	all := Table{web: {one4, one6, two4}}
	for vip, want := range map[string][]Server{"10.0.0.50": {one4, two4}, "fd00::50": {one6, two4}} {
		if got := all.For(netip.MustParseAddr(vip))[web]; !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", vip, got, want)
		}
	}
}
