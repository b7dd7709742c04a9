package cluster

import (
	"testing"

	"ssi/cluster/member"
	"ssi/internal/errno"
	"ssi/internal/testkit"
)

// TestUndrainOfDownNode: it fails, and so must change nothing.
func TestUndrainOfDownNode(t *testing.T) {
	all := clusterOf(t, 3)
	first := all[0]
	first.votes(3)
	first.sees(3, member.Up)
	_, err := first.c.Drain(first.ctx(), 3, "test")
	testkit.Must(t, err)
	all[2].crash()
	first.sees(3, member.Down)
	if _, err := first.c.Undrain(first.ctx(), 3, "test"); !errno.Is(err, errno.Invalid) {
		t.Errorf("the error is %v", err)
	}
	testkit.Must(t, first.c.Barrier(first.ctx()))
	_, drained := first.c.Drained(3)
	testkit.Equal(t, "drained", drained, true)
}
