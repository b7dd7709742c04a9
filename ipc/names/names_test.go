package names

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
)

func (w *world) table(n id.Node) (t *Table) {
	w.do(func() { t = w.machines[n].daemon.table })
	return t
}

// create makes a name on a node, and returns the nodes that it has asked.
func (w *world) create(n id.Node, name string) []id.Node {
	w.t.Helper()
	return w.asked(func(ctx context.Context) {
		found, release, err := w.table(n).Claim(ctx, name)
		if testkit.Must(w.t, err); found.Node != 0 {
			w.t.Fatalf("%s is on node %d", name, found.Node)
		}
		w.do(func() { w.machines[n].names[name] = true })
		release()
	})
}

// find checks where a node finds a name, and returns the nodes that it has asked.
func (w *world) find(n id.Node, name string, want id.Node) []id.Node {
	w.t.Helper()
	return w.asked(func(ctx context.Context) {
		if found, err := w.table(n).Find(ctx, name); err != nil || found.Node != want {
			w.t.Errorf("node %d finds %s on node %d, want %d; error %v", n, name, found.Node, want, err)
		}
	})
}

func (w *world) asked(f func(context.Context)) []id.Node {
	nodes := map[id.Node]bool{}
	f(context.WithValue(w.ctx, askedKey{}, func(n id.Node) { w.do(func() { nodes[n] = true }) }))
	return slices.Sorted(maps.Keys(nodes))
}

func (w *world) expect(what string, got []id.Node, want ...id.Node) {
	w.t.Helper()
	if !slices.Equal(got, want) {
		w.t.Errorf("%s asks the nodes %v, want %v", what, got, want)
	}
}

// settle lets the nodes update the index, and has some of them learn which others do.
func (w *world) settle(nodes ...id.Node) {
	_ = retry.Pause(w.ctx, 2*scanTime+time.Second)
	for _, n := range nodes {
		w.find(n, "missing", 0)
	}
}

func TestNodesAsked(t *testing.T) {
	for _, size := range []id.Node{3, 30} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 1, size)
			w.settle(1, 2, 3)
			w.expect("a creation", w.create(2, "a"), 1)
			w.expect("a creation on the index node", w.create(1, "b"))
			w.expect("a missing name", w.find(2, "c", 0), 1)
			w.expect("a local name", w.find(2, "a", 2))
			w.expect("a remote name", w.find(3, "a", 2), 1, 2)
			w.do(func() { delete(w.machines[2].names, "a") })
			w.settle()
			w.expect("a removed name", w.create(3, "a"), 1)

			w.do(func() { w.restart(1, false) })
			w.expect("a creation after a restart of the index", w.create(2, "d"), 1)
			w.find(2, "a", 3)
		})
	}
}

// A node can change its release without leaving the cluster.
func TestEarlierRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 5)
		w.settle(2)
		w.do(func() { w.restart(4, true) })
		w.create(4, "old")
		w.expect("a name of an earlier release", w.find(2, "old", 4), 1, 4)
		w.do(func() { w.restart(4, false) })
		w.settle(2)
		w.expect("a creation after the upgrade", w.create(2, "a"), 1)
		w.find(2, "old", 4)

		w.do(func() { w.restart(1, true) })
		w.expect("a creation without an index", w.create(2, "b"), 1, 3, 4, 5)
		w.do(func() { w.restart(1, false) })
		w.settle(3)
		w.expect("a name from before the index", w.find(3, "b", 2), 1, 2)
	})
}

// A node that has returned to an earlier release gets a name from another node, without having queried any.
func TestGave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 4)
		w.settle(2)
		w.do(func() {
			w.restart(4, true)
			w.machines[4].names["link"] = true
		})
		testkit.Must(t, w.table(3).Gave(w.ctx, "link", 4))
		w.find(2, "link", 4)
	})
}

// An index node that may have been declared dead must not believe its index.
func TestExpiredLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 3)
		w.settle(1)
		w.do(func() { w.machines[1].leased = false })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := w.table(1).Find(ctx, "a"); err == nil {
			t.Error("the name is reported as missing")
		}
	})
}

func TestTooManyNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 3)
		w.settle(2)
		w.do(func() {
			for i := range maxNames + 1 {
				w.machines[3].names[fmt.Sprint(i)] = true
			}
			w.restart(3, false)
		})
		w.settle()
		w.expect("a name beyond the limit", w.find(2, fmt.Sprint(maxNames), 3), 1, 3)
		w.do(func() { clear(w.machines[3].names) })
		w.settle()
		w.expect("a creation after their removal", w.create(2, "a"), 1)
	})
}

func TestIndexOrdersChanges(t *testing.T) {
	x, keys := newIndex([]id.Node{1}), decodeKeys(encodeKeys("a"))
	expect := func(what string, want bool) {
		t.Helper()
		if got := len(x.candidates(keys[0], 2)) > 0; got != want {
			t.Errorf("after %s the node is a candidate: %v", what, got)
		}
	}
	x[1].add(keys, 20)
	x[1].replace(&Listing{Stamp: 10, Complete: true})
	expect("an earlier listing", true)
	x[1].remove(keys, 15)
	expect("an earlier removal", true)
	x[1].remove(keys, 25)
	expect("a later removal", false)
	for i := range maxNames {
		x[1].add(decodeKeys(encodeKeys(fmt.Sprint(i))), 30)
	}
	x[1].add(keys, 50)
	x[1].replace(&Listing{Stamp: 40, Complete: true})
	expect("a listing from before a dropped name", true)
	x[1].replace(&Listing{Stamp: 60, Complete: true})
	expect("a listing from after it", false)
}

// A name that appears while the kernel is examined stays in the index.
func TestRecordKeepsRecentNames(t *testing.T) {
	r := newRecord(1)
	r.hold("a")
	r.release("a")
	dirty, began := r.takeDirty()
	r.appeared("a")
	if _, remove, _ := r.update(nil, dirty, began); len(remove) > 0 {
		t.Error("the update removes the name")
	}
	if l := r.listing(nil, began); !slices.Equal(l.GetKeys(), encodeKeys("a")) {
		t.Error("the listing lacks the name")
	}
	dirty, began = r.takeDirty()
	if _, remove, _ := r.update(nil, dirty, began); len(remove) != 1 || len(r.entries) > 0 {
		t.Error("the name is kept for good")
	}
}

// A claim delays other claims, on its own node too, until the name exists.
func TestClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 2)
		_, release, err := w.table(2).Claim(t.Context(), "a")
		testkit.Must(t, err)
		for _, n := range []id.Node{1, 2} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if _, _, err := w.table(n).Claim(ctx, "a"); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("concurrent claim on node %d: got %v, want a timeout", n, err)
			}
			cancel()
		}
		w.do(func() { w.machines[2].names["a"] = true })
		release()
		w.find(1, "a", 2)
	})
}

func TestWatcher(t *testing.T) {
	dir := t.TempDir()
	w, err := newWatcher(dir)
	testkit.Must(t, err)
	table := &Table{source: Source{Dir: dir}, record: newRecord(1), urgent: make(chan struct{}, 1)}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { w.run(ctx, table) })
	testkit.Must(t, os.Symlink("nowhere", dir+"/a"))
	testkit.Receive(t, "a report", table.urgent)
	if names, err := w.list(); err != nil || !slices.Equal(names, []string{"a"}) || !table.exists("a") || table.exists("b") {
		t.Errorf("the directory has %q, error %v", names, err)
	}
}
