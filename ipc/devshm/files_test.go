package devshm

import (
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/internal/testkit"
)

func TestACLMode(t *testing.T) {
	const owner, user, group, mask, other = 0x01, 0x02, 0x04, 0x10, 0x20
	for want, entries := range map[uint32][][4]uint16{
		0o641: {{owner, 6}, {group, 4}, {other, 1}},
		0o620: {{owner, 6}, {user, 7}, {group, 5}, {mask, 2}, {other, 0}},
	} {
		acl, err := binary.Append([]byte{2, 0, 0, 0}, binary.LittleEndian, entries)
		if got := aclMode(acl); err != nil || got != want {
			t.Errorf("%v: got %#o, %v; want %#o", entries, got, err, want)
		}
	}
}

func TestPlainName(t *testing.T) {
	for name, want := range map[string]bool{"a": true, "..a": true, "": false, ".": false, "..": false, "a/b": false} {
		if got := plain(name); got != want {
			t.Errorf("plain(%q) = %v", name, got)
		}
	}
}

func TestKillPrivileges(t *testing.T) {
	fd, err := unix.MemfdCreate("file", unix.MFD_CLOEXEC)
	testkit.Must(t, err)
	defer func() { _ = unix.Close(fd) }()
	for mode, want := range map[uint32]uint32{0o6755: 0o755, 0o6644: 0o2644, 0o644: 0o644} {
		var st unix.Stat_t
		testkit.Must(t, errors.Join(unix.Fchmod(fd, mode), killPrivileges(fd), unix.Fstat(fd, &st)))
		if got := st.Mode &^ unix.S_IFMT; got != want {
			t.Errorf("%#o became %#o, want %#o", mode, got, want)
		}
	}
}

func TestRecords(t *testing.T) {
	table, err := journal.CreateTable()
	testkit.Must(t, err)
	defer func() { _ = table.Close() }()
	testkit.Must(t, errors.Join(saveRecords(table, 1, []uint32{1}), saveRecords(table, 2, []uint32{2}),
		saveRecords(table, 1, []uint32{3, 4, 5}), saveRecords[uint32](table, 2, nil)))
	if got, err := loadRecords[uint32](table); err != nil || len(got) != 1 || !slices.Equal(got[1], []uint32{3, 4, 5}) {
		t.Errorf("got %v, %v", got, err)
	}
	if _, err := loadRecords[uint64](table); err == nil {
		t.Error("accepted records of the wrong size")
	}
}
