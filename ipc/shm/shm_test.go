package shm

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// The cases follow shmat(2).
func TestRequest(t *testing.T) {
	const at, rw = 16 * pageSize, unix.PROT_READ | unix.PROT_WRITE
	for _, c := range []struct {
		at          uint64
		flags       int32
		wantAt      uint64
		prot, fixed int
		rights      uint32 // 0 if the call is invalid
	}{
		{0, 0, 0, rw, 0, 6},
		{0, unix.SHM_RDONLY | shmExec, 0, unix.PROT_READ | unix.PROT_EXEC, 0, 5},
		{at, 0, at, rw, unix.MAP_FIXED_NOREPLACE, 6},
		{at + 1, unix.SHM_RND | shmRemap, at, rw, unix.MAP_FIXED, 6},
		{at: at + 1},
		{flags: shmRemap},
		{at: 1, flags: unix.SHM_RND | shmRemap},
	} {
		r, rights, ok := request(c.at, c.flags)
		if ok != (c.rights != 0) || rights != c.rights ||
			ok && (r.At != c.wantAt || r.Prot != c.prot || r.Flags != unix.MAP_SHARED|c.fixed) {
			t.Errorf("request(%#x, %#o) = %+v, %d, %v", c.at, c.flags, r, rights, ok)
		}
	}
}

// shmdt(2) detaches all pieces of a split attachment, and no other attachment.
func TestAttachment(t *testing.T) {
	all := []sys.Mapping{{Start: 0x1000}, {Start: 0x3000, Offset: 0x2000}, {Start: 0x8000}}
	for at, want := range map[uint64][]sys.Mapping{0x1000: all[:2], 0x8000: all[2:], 0x3000: nil} {
		if got := attachment(all, at); !slices.Equal(got, want) {
			t.Errorf("at %#x: got %v, want %v", at, got, want)
		}
	}
}

// Only the first matching class of owner, group and others applies.
func TestPermits(t *testing.T) {
	perm := &unix.SysvIpcPerm{Uid: 1, Cuid: 2, Gid: 3, Cgid: 4, Mode: 0o421}
	for use, granted := range map[*Use]uint32{
		{User: 1, Groups: []uint32{3}}:    4,
		{User: 2}:                         4,
		{User: 9, Groups: []uint32{8, 3}}: 2,
		{User: 9, Groups: []uint32{4}}:    2,
		{User: 0}:                         1,
		{User: 9, Privileged: true}:       7,
	} {
		for use.Rights = range uint32(8) {
			if got := permits(perm, use); got != (use.Rights&^granted == 0) {
				t.Errorf("permits(%v) = %v", use, got)
			}
		}
	}
}
