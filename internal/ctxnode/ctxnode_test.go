package ctxnode

import (
	"testing"

	"ssi/internal/id"
)

func TestIn(t *testing.T) {
	const (
		own     = "1 0 0:5 / /dev rw - devtmpfs udev rw\n"
		mark    = "2 1 0:6 / /dev ro - tmpfs mnt:[77] ro\n"
		context = "3 2 0:7 /.context2 /dev rw - fuse.ssi-dev ssi rw\n"
	)
	for _, c := range []struct {
		what, table, namespace string
		node                   id.Node
		plain                  bool
	}{
		{"at home", own, "mnt:[77]", 0, false},
		{"a guest", own + mark + context, "mnt:[77]", 2, true},
		{"a copy", own + mark + context, "mnt:[78]", 2, false},
		{"covered", own + mark + context + "4 3 0:8 / /dev rw - tmpfs x rw\n", "mnt:[77]", 0, false},
		{"elsewhere", own + "3 2 0:7 /.context2 /mnt rw - fuse.ssi-dev ssi rw\n", "mnt:[77]", 0, false},
		{"a directory of that name", own + "3 1 8:1 /.context2 /dev rw - ext4 /dev/sda1 rw\n", "mnt:[77]", 0, false},
		{"ended", "", "", 0, false},
	} {
		if n, plain := In(c.table, c.namespace); n != c.node || plain != c.plain {
			t.Errorf("%s: node %d, %v; want %d, %v", c.what, n, plain, c.node, c.plain)
		}
	}
}

func TestParseDir(t *testing.T) {
	for name, want := range map[string]id.Node{".context3": 3, ".context03": 0, ".context0": 0, ".context999": 0,
		".context": 0, "3": 0, "node3": 0} {
		if got := ParseDir(name); got != want {
			t.Errorf("%q is of node %d, want %d", name, got, want)
		}
	}
}
