package rexec

import (
	"io"
	"strings"
	"testing"

	"ssi/internal/id"
)

func TestConnectionErrorNamesNode(t *testing.T) {
	for node, want := range map[id.Node]string{0: "while sh ran on this node;", 2: "while sh ran on node 2;"} {
		c := &caller{opts: &Options{Node: node, Argv: []string{"sh"}}}
		if err := c.connectionError(io.EOF); !strings.Contains(err.Error(), want) {
			t.Errorf("node %d: %q lacks %q", node, err, want)
		}
	}
}
