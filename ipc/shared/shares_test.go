package shared

import (
	"fmt"
	"maps"
	"net"
	"testing"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// Sockets beyond their user's share are not offered to other nodes.
func TestOfferShares(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	listen := func(uid uint32, n int) {
		testkit.Must(t, sys.As(sys.Credentials{UID: uid, GID: uid}, func() error {
			for i := range n {
				l, err := net.Listen("unix", fmt.Sprintf("@shares-%d-%d", uid, i))
				if err != nil {
					return err
				}
				t.Cleanup(func() { _ = l.Close() })
			}
			return nil
		}))
	}
	offered := func() (byUser map[uint32]int, total int) {
		v, err := look(rules{{Name: "@shares-*", Shared: true}}, nil, nil, nil, func(uint32, *Listener) *Listener { return nil })
		testkit.Must(t, err)
		byUser = map[uint32]int{}
		for _, o := range v.offers {
			byUser[o.Owner.User]++
		}
		return byUser, len(v.offers)
	}

	listen(5001, 129)
	listen(5002, 129)
	if got, _ := offered(); !maps.Equal(got, map[uint32]int{5001: 128, 5002: 128}) {
		t.Errorf("offers by user: %v, want 128 each", got)
	}
	for uid := uint32(5003); uid <= 5008; uid++ {
		listen(uid, 128)
	}
	if _, total := offered(); total != 960 {
		t.Errorf("eight users got %d offers, want 960", total)
	}
	listen(0, 64)
	if got, _ := offered(); got[0] != 64 {
		t.Errorf("root got %d offers, want 64", got[0])
	}
}
