package dlm

import (
	"fmt"
	"slices"
	"testing"

	"ssi/cluster/registry"
	"ssi/internal/testkit"
)

// The locks that a user has taken on another node count against that user only.
func TestUsersShareRegistry(t *testing.T) {
	r := records{store: &shaky{state: registry.NewStore(), fails: never}, writer: "1"}
	testkit.Must(t, setSpace(t.Context(), &r, 1, 2))
	file := slices.Repeat(locks{{life: life{2, 1}, UID: 5001}}, maxLocks/2)
	for inode := range maxRanges * 3 / 4 / len(file) {
		_, err := r.swap(t.Context(), fmt.Sprintf("%s%08x/%d", locksPrefix, 0, inode), file, false)
		testkit.Must(t, err)
	}
	for uid, want := range map[uint32]bool{5001: false, 5002: true, 0: true} {
		if room, err := r.hasRoom(uid, 1); room != want || err != nil {
			t.Errorf("user %d has room: %v, %v; want %v", uid, room, err, want)
		}
	}
}
