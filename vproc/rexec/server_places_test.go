package rexec

import (
	"testing"

	"ssi/internal/id"
	"ssi/vproc/place"
)

// A relay that ends late, such as an abandoned attempt to reconnect, does not change the location of a process.
func TestOnlyLatestRelayLocates(t *testing.T) {
	const pid = id.PID(1<<id.PIDShift + 7)
	places := place.New(1)
	l := newLocator(places)
	want := func(node id.Node, when string) {
		t.Helper()
		if got := places.Elsewhere(pid); got != node {
			t.Errorf("%s: the process is on node %d, want %d", when, got, node)
		}
	}
	first, second := &relay{node: 2}, &relay{node: 3}
	l.connected(pid, first)
	first.migrated.Store(true)
	l.connecting(pid, 3)
	want(3, "after a migration")
	l.connected(pid, second)
	l.connecting(pid, 2)
	want(3, "after a delayed request")
	l.disconnected(pid, first)
	l.forget(pid)
	want(3, "after the end of the old relay")
	l.disconnected(pid, second)
	want(3, "while the surrogate may reconnect")
	l.forget(pid)
	want(0, "after the result")
}
