package place

import (
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

// TestTable: who has which PID, and what is told of that.
func TestTable(t *testing.T) {
	const self, own, away, standIn, guest, stranger = 2, 2<<id.PIDShift + 5, 2<<id.PIDShift + 6, 2<<id.PIDShift + 7, 3<<id.PIDShift + 5, 3<<id.PIDShift + 6
	table := New(self)
	table.SetHere(guest, true)
	var told []Snapshot
	table.Watch(func(s Snapshot) { told = append(told, s) })
	table.Away(away, 4)
	table.SetStandIn(standIn, true)
	table.SetStandIn(guest+1, true)
	for _, c := range []struct {
		pid           id.PID
		lives         id.Node
		known, hidden bool
	}{{own, 0, false, false}, {away, 4, true, true}, {standIn, 0, false, true}, {guest, self, true, false}, {stranger, 0, false, true}} {
		if lives, known := table.Lives(c.pid); lives != c.lives || known != c.known || table.Hidden(c.pid) != c.hidden || table.Here(c.pid) != (c.pid == guest) {
			t.Errorf("%v lives on %d (%v), is hidden: %v", c.pid, lives, known, table.Hidden(c.pid))
		}
	}
	if n := table.Elsewhere(away); n != 4 || table.Elsewhere(guest) != 0 {
		t.Errorf("the surrogate's process lives on %d", n)
	}
	all := table.Substitutes()
	slices.Sort(all)
	if !slices.Equal(all, []id.PID{away, standIn, guest + 1}) || !slices.Equal(table.OwnStandIns(), []id.PID{standIn}) {
		t.Errorf("substitutes %v, own stand-ins %v", all, table.OwnStandIns())
	}
	table.ForgetGuests()
	table.Back(away)
	table.Back(away)
	want := []Snapshot{
		{map[id.PID]id.Node{}, []id.PID{guest}}, {map[id.PID]id.Node{away: 4}, []id.PID{guest}}, {map[id.PID]id.Node{away: 4}, nil}, {map[id.PID]id.Node{}, nil},
	}
	if !reflect.DeepEqual(told, want) {
		t.Errorf("told %v, want %v", told, want)
	}
	if table.Hidden(standIn) || table.Hidden(away) || len(table.Substitutes()) > 0 {
		t.Error("something is not forgotten")
	}
}

// TestOpen: a table knows the surrogates of the one before, if they still live, and forgets the others.
func TestOpen(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "surrogates")
	first, err := Open(1, dir)
	testkit.Must(t, err)
	dead := exec.Command("true")
	testkit.Must(t, dead.Start())
	alive, ended := id.PID(os.Getpid()), id.PID(dead.Process.Pid)
	first.Away(alive, 2)
	first.Away(alive, 3)
	first.Away(ended, 2)
	testkit.Must(t, dead.Wait())
	parent := filepath.Join(dir, "1")
	testkit.Must(t, os.Symlink("2 0", parent)) // of a process that had this PID before

	second, err := Open(1, dir)
	testkit.Must(t, err)
	if got := second.Snapshot().Away; !reflect.DeepEqual(got, map[id.PID]id.Node{alive: 3}) {
		t.Errorf("surrogates %v", got)
	}
	second.NodeDown(2)
	if n := second.Elsewhere(alive); n != 3 {
		t.Errorf("it lives on %d", n)
	}
	second.NodeDown(3)
	left, err := os.ReadDir(dir)
	if err != nil || len(left) > 0 || second.Elsewhere(alive) != 0 {
		t.Errorf("left are %v, %v", left, err)
	}
}
