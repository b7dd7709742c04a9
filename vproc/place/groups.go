package place

import (
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
)

// A remote process can leave children in its process group, which have no surrogates. The file Table.groups therefore
// records each local group that has had a surrogate. It has one slot for each PID of this node, which holds the pidfd
// inode of the group's leader, so that a later group with the same ID is not mistaken for it.
const (
	groupSlotSize = 8
	noLeader      = ^uint64(0)
)

// Spread reports whether a process group that was created on this node may have members on other nodes.
func (t *Table) Spread(group id.PID) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.groupsLost {
		return true
	}
	f, err := os.Open(t.groups)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer func() { _ = f.Close() }()
	var slot [groupSlotSize]byte
	if _, err := f.ReadAt(slot[:], groupOffset(group)); err != nil {
		return !errors.Is(err, io.EOF)
	}
	recorded, leader := binary.NativeEndian.Uint64(slot[:]), leaderOf(group)
	return recorded != 0 && (leader == recorded || leader == noLeader)
}

// recordGroups records the group of a surrogate, and the group that its process may create. The caller holds mu.
func (t *Table) recordGroups(surrogate id.PID) {
	current, err := unix.Getpgid(int(surrogate))
	if err != nil || t.groups == "" {
		return
	}
	f, err := os.OpenFile(t.groups, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		t.groupsLost = true
		return
	}
	defer func() { _ = f.Close() }()
	for _, group := range []id.PID{id.PID(current), surrogate} {
		if group.Home() == t.self {
			_, err := f.WriteAt(binary.NativeEndian.AppendUint64(nil, leaderOf(group)), groupOffset(group))
			t.groupsLost = t.groupsLost || err != nil
		}
	}
}

func groupOffset(group id.PID) int64 { return int64(group) % (1 << id.PIDShift) * groupSlotSize }

// leaderOf returns the pidfd inode of a group's leader, or noLeader.
func leaderOf(group id.PID) uint64 {
	fd, err := unix.PidfdOpen(int(group), 0)
	if err != nil {
		return noLeader
	}
	defer func() { _ = unix.Close(fd) }()
	inode, err := sys.Inode(fd)
	if err != nil {
		return noLeader
	}
	return inode
}
