package devshm

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/internal/testkit"
)

func TestOutcomeTable(t *testing.T) {
	j, err := journal.CreateTable()
	testkit.Must(t, err)
	defer func() { testkit.Must(t, j.Close()) }()
	var table *outcomeTable
	restart := func(tookEffect bool) {
		table = &outcomeTable{}
		testkit.Must(t, table.restore(j, func(*Outcome) bool { return tookEffect }))
	}
	expect := func(what string, from *Origin, want bool) {
		t.Helper()
		executed := false
		_, err := table.apply(from, func() *Outcome { return &Outcome{} }, func(*Outcome) error {
			executed = true
			return nil
		})
		if err != nil || executed != want {
			t.Errorf("%s: executed: %v, error %v; want %v", what, executed, err, want)
		}
	}
	restart(false)
	expect("a new request", &Origin{Unique: 2}, true)
	expect("another node's request", &Origin{Node: 2, Unique: 2}, true)
	expect("a concurrent request", &Origin{Unique: 4, AnsweredBelow: 4, Pending: []uint64{2}}, true)
	restart(false)
	expect("a repeated request", &Origin{Unique: 2}, false)
	for i, tookEffect := range []bool{true, false} {
		from := &Origin{Unique: uint64(6 + 2*i)}
		testkit.Must(t, table.save(&Outcome{Origin: from}))
		restart(tookEffect)
		expect("an interrupted request", from, !tookEffect)
	}
	expect("a later request", &Origin{Unique: 10, AnsweredBelow: 10, Started: 1}, true)
	if n := len(table.nodes[0].byUnique); n != 1 {
		t.Errorf("%d outcomes remain, want 1", n)
	}
	if _, err := table.find(&Origin{Unique: 8}); !errors.Is(err, unix.EIO) {
		t.Errorf("a late request of the previous daemon: %v, want EIO", err)
	}
	expect("the same number after a reboot", &Origin{Mount: 1, Unique: 10}, true)
}

func TestBeginsAppend(t *testing.T) {
	for found, want := range map[string][2]bool{
		"ab": {true, true}, "abc": {true, true}, "a\x00\x00": {false, true}, "abx": {}, "\x00b\x00": {},
	} {
		b, data := []byte(found), []byte("abc")
		if got := [2]bool{beginsAppend(b, data, false), beginsAppend(b, data, true)}; got != want {
			t.Errorf("%q: %v, want %v", found, got, want)
		}
	}
}
