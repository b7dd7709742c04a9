package token

import (
	"maps"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	"ssi/internal/id"
)

func at(second int) time.Time { return time.Unix(int64(second), 0) }

func granted(node id.Node, mode Mode, tag uint64) Event {
	return Event{Node: node, File: "f", Mode: mode, Tag: tag}
}

func revoked(node id.Node, keep Mode) Event {
	return Event{Revoke: true, Node: node, File: "f", Mode: keep}
}

func expect(t *testing.T, got []Event, want ...Event) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Fatalf("events %+v, want %+v", got, want)
	}
}

func overdue(t *testing.T, table *Table, before int, want ...id.Node) {
	t.Helper()
	if got := table.Overdue(at(before)); !slices.Equal(got, want) {
		t.Fatalf("overdue before %d: %v, want %v", before, got, want)
	}
}

func TestReadersAndWritersTakeTurns(t *testing.T) {
	table := New()
	expect(t, table.Acquire(1, "f", Write, 1, at(0)), granted(1, Write, 1))
	expect(t, table.Acquire(1, "f", Read, 2, at(0)), granted(1, Write, 2))
	expect(t, table.Acquire(2, "f", Read, 3, at(0)), revoked(1, Read))
	expect(t, table.Acquire(3, "f", Read, 4, at(0)))
	expect(t, table.Acquire(2, "f", Write, 5, at(0)))
	expect(t, table.Acquire(4, "f", Read, 6, at(0)))
	expect(t, table.Release(1, "f", Read, at(0)),
		granted(2, Read, 3), granted(3, Read, 4), revoked(1, None), revoked(3, None))
	expect(t, table.Release(3, "f", Write, at(0)))
	if want := (map[id.Node]Mode{1: Read, 2: Read, 3: Read}); !maps.Equal(table.Holders("f"), want) {
		t.Fatalf("holders %v, want %v", table.Holders("f"), want)
	}
	expect(t, table.Release(1, "f", None, at(0)))
	expect(t, table.Release(3, "f", None, at(0)), granted(2, Write, 5), revoked(2, Read))
}

func TestRevokeLastsUntilItIsMet(t *testing.T) {
	table := New()
	table.Acquire(1, "f", Write, 1, at(0))
	expect(t, table.Acquire(2, "f", Read, 2, at(1)), revoked(1, Read))
	expect(t, table.Cancel(2, at(2)))
	expect(t, table.Acquire(1, "f", Read, 3, at(3)))
	expect(t, table.Recall("f", at(4)), revoked(1, None))
	expect(t, table.Recall("f", at(5)))
	expect(t, table.Release(1, "f", Read, at(6)))
	overdue(t, table, 1)
	overdue(t, table, 2, 1)
	expect(t, table.Release(1, "f", None, at(7)), granted(1, Read, 3))
	overdue(t, table, 100)
}

func TestTryAcquire(t *testing.T) {
	table := New()
	try := func(node id.Node, mode Mode, want bool) {
		t.Helper()
		if got := table.TryAcquire(node, "f", mode); got != want {
			t.Fatalf("node %d tries for %v: %v", node, mode, got)
		}
	}
	try(1, Read, true)
	try(1, Write, false)
	try(2, Write, false)
	try(2, Read, true)
	table.Acquire(3, "f", Write, 1, at(0))
	try(4, Read, false)
}

func TestRemove(t *testing.T) {
	table := New()
	table.Acquire(1, "f", Read, 1, at(0))
	table.Acquire(2, "f", Read, 2, at(0))
	table.Acquire(2, "f", Write, 3, at(0))
	table.Acquire(3, "f", Read, 4, at(0))
	expect(t, table.Remove("f"), granted(2, None, 3), granted(3, None, 4))
	overdue(t, table, 100)
	if table.Busy("f") || table.Count(1)+table.Count(2) != 0 {
		t.Fatalf("something is left: %+v", table)
	}
}

func TestReclaim(t *testing.T) {
	table := New()
	table.Acquire(1, "f", Write, 1, at(0))
	table.Acquire(1, "given up", Write, 2, at(0))
	table.Acquire(2, "other", Read, 3, at(0))
	table.Acquire(2, "f", Read, 4, at(1))
	table.Acquire(1, "other", Write, 5, at(9))
	if events, ok := table.Reclaim(1, map[string]Mode{"other": Write}, at(5)); ok || events != nil || table.Count(1) != 2 {
		t.Fatalf("a claim that conflicts: %v, %v, %d tokens", events, ok, table.Count(1))
	}
	events, _ := table.Reclaim(1, map[string]Mode{"f": Write, "new": Read, "none": None}, at(5))
	expect(t, events, revoked(1, Read))
	overdue(t, table, 2, 1)
	if table.Busy("given up") || table.Held(1, "new") != Read || table.Count(1) != 2 {
		t.Fatalf("the claims did not replace the tokens: %+v", table)
	}
	expect(t, table.Release(2, "other", None, at(6)))
	expect(t, table.Drop(1, at(7)), granted(2, Read, 4))
}

func TestMemory(t *testing.T) {
	heap := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	const files = 60_000 // the map has just grown
	table, before := New(), heap()
	for i := range files {
		table.Acquire(1, "a handle: "+strconv.Itoa(i), Read, 0, at(0))
	}
	if each := (heap() - before) / table.Count(1); each > 150 {
		t.Errorf("a file with one holder takes %d bytes", each)
	}
	runtime.KeepAlive(table)
}
