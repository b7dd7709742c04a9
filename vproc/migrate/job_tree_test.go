package migrate

import (
	"testing"

	"ssi/internal/proc"
	"ssi/internal/testkit"
)

func TestCloseJob(t *testing.T) {
	all := map[int32]proc.Relatives{
		20: {Parent: 1, Session: 20}, 10: {Parent: 20, Session: 10}, // a child with a lower PID and its own session
		11: {Parent: 1, Session: 10}, 12: {Parent: 11, Session: 10}, // an orphan in that session
		13: {Parent: 1, Session: 10}, // a placeholder
		30: {Parent: 1, Session: 30, Terminal: 5}, 31: {Parent: 30, Session: 30, Terminal: 5},
		32: {Parent: 1, Session: 30, Terminal: 5},
	}
	isSubstitute := func(pid int32) bool { return pid == 13 }
	testkit.Equal(t, "a daemon", closeJob(all, []int32{20, 99}, isSubstitute), []int32{11, 20, 10, 12})
	testkit.Equal(t, "a job of a login", closeJob(all, []int32{31}, isSubstitute), []int32{31})
}
