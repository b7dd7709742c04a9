package sysv

import (
	"encoding/binary"
	"testing"
)

// Partial credentials suffice only if no set of supplementary groups would be denied.
func TestMayReadAndWrite(t *testing.T) {
	const owner, group, creator, creatorGroup, other = 1, 2, 3, 4, 9
	for _, c := range []struct {
		mode, uid, gid uint32
		want           bool
	}{
		{0o600, owner, other, true}, {0o600, creator, other, true}, {0o600, other, group, false},
		{0o066, owner, group, false}, {0o400, owner, group, false}, {0o600, 0, 0, false},
		{0o060, other, group, true}, {0o060, other, creatorGroup, true}, {0o606, other, group, false},
		{0o666, other, other, true}, {0o606, other, other, false}, {0o660, other, other, false},
	} {
		perm, _ := binary.Append(nil, binary.NativeEndian, []uint32{0, owner, group, creator, creatorGroup, c.mode})
		if got := mayReadAndWrite(perm, c.uid, c.gid); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
