package relay

import (
	"reflect"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

func TestIdentityOnWire(t *testing.T) {
	who := sys.Identity{PID: 1, UID: 2, EUID: 3, GID: 4, EGID: 5, Groups: []uint32{6}, Caps: 7}
	got := identityFromWire(identityToWire(who))
	if who.UID, who.GID = who.EUID, who.EGID; !reflect.DeepEqual(got, who) {
		t.Errorf("got %+v, want only the effective IDs: %+v", got, who)
	}
}

// The zero Identity is root, so it must never stand for an unknown peer.
func TestUnknownPeerIsNobody(t *testing.T) {
	want := sys.Identity{UID: nobody, EUID: nobody, GID: nobody, EGID: nobody}
	if got := identityFromWire(nil); !reflect.DeepEqual(got, want) {
		t.Errorf("missing identity: got %+v", got)
	}
	if got, err := PeerOf(-1); err == nil || !reflect.DeepEqual(got, want) {
		t.Errorf("invalid socket: got %+v, %v", got, err)
	}
}

func TestControlMessages(t *testing.T) {
	sender := unix.Ucred{Pid: 1, Uid: 2, Gid: 3}
	got := hear(slices.Concat(unix.UnixRights(7, 8), unix.UnixCredentials(&sender), unix.UnixRights(9)))
	if got.sender != sender || !slices.Equal(got.files, []int{7, 8, 9}) {
		t.Errorf("got %+v", got)
	}
}
