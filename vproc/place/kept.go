package place

import (
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
)

// Open makes the table of node self, and keeps its surrogates in dir, which is /run's: a daemon that starts knows
// them before they say anything, and a stopped one says nothing.
func Open(self id.Node, dir string) (*Table, error) {
	t := New(self)
	t.kept.Dir, t.groups = dir, dir+".groups"
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	return t, t.kept.Each(func(pid int32, pidfd *os.File, node string) {
		_ = pidfd.Close()
		if n, err := id.ParseNode(node); err == nil {
			t.away[id.PID(pid)] = n
			t.recordGroups(id.PID(pid)) // release e6d5524d does not
		}
	})
}

// keep notes a surrogate; without room for that the next daemon learns of it when it connects. mu is held.
func (t *Table) keep(pid id.PID, node id.Node) {
	if fd, err := unix.PidfdOpen(int(pid), 0); err == nil {
		_ = t.kept.Put(int32(pid), fd, node.String())
		_ = unix.Close(fd)
	}
}
