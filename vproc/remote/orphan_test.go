package remote

import (
	"testing"

	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// A process whose home is down is reported as ended only when every node has denied having it.
func TestOrphanOnSilentNode(t *testing.T) {
	w := newWorld(t)
	const pid = 4<<id.PIDShift + 300
	if got := said(w.call(caller(0), call.Kill, pid, 0)); got != "ESRCH" {
		t.Errorf("all nodes answer: %s", got)
	}
	w.peers.setHook(func(string) error { return errno.New(errno.Unavailable, "call", 2, "the connection is lost") })
	if got := said(w.call(caller(0), call.Kill, pid, 0)); got != "ETIMEDOUT" {
		t.Errorf("a node does not answer: %s", got)
	}
}
