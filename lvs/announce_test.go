package lvs

import (
	"net/netip"
	"testing"

	"ssi/cluster/member"
	"ssi/internal/sockdiag"
	"ssi/internal/sockmark"
)

// Exactly one node announces each connection: its owner.
func TestNeedsAnnouncement(t *testing.T) {
	for _, c := range []struct {
		name      string
		mark      uint32
		state     member.State
		all, want bool
	}{
		{"own socket", 0, member.Shutdown, true, true},
		{"own socket, without a change", 0, member.Up, false, false},
		{"forwarded", sockmark.Elsewhere, member.Up, true, true},
		{"forwarded by a drained node", sockmark.Elsewhere, member.Shutdown, true, false},
		{"taken over", sockmark.Guest(2), member.Up, false, true},
	} {
		s := sockdiag.Inet{Local: netip.MustParseAddrPort("192.0.2.50:80"),
			Remote: netip.MustParseAddrPort("192.0.2.9:4000"), Mark: c.mark}
		if got := needsAnnouncement(s, c.state, c.all); got != c.want {
			t.Errorf("%s: got %v", c.name, got)
		}
	}
}
