package rexec

import (
	"net"
	"testing"
)

// The writer of a replaced connection can receive the signal that was meant for its successor.
func TestReplacedWriterLeavesQueue(t *testing.T) {
	replaced, current := net.Pipe()
	n := newNodeLink(1)
	defer n.close()
	n.conn = current
	n.send([]byte("state"))
	n.write(replaced, nil)
	if string(n.queue) != "state" || len(n.more) != 1 {
		t.Errorf("the new writer finds %q and %d signals, want \"state\" and 1", n.queue, len(n.more))
	}
}
