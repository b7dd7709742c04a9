package cfstest_test

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// startCounted starts a cluster in which no pause and no renewal of a lease adds a wait.
func startCounted(t *testing.T, o Options) *Cluster {
	o.IdleTime = time.Hour
	c := Start(t, o)
	for node := 1; node <= c.Nodes(); node++ {
		c.Lease(node, 1, time.Hour)
	}
	return c
}

// waitsOf returns how many requests of a node have waited during f.
func waitsOf(c *Cluster, node int, f func()) uint64 {
	before := c.Status(node)
	f()
	after := c.Status(node)
	return after.Requests - after.Hits - (before.Requests - before.Hits)
}

func wantWaits(t *testing.T, c *Cluster, node int, most uint64, what string, f func()) {
	t.Helper()
	if waits := waitsOf(c, node, f); waits > most {
		t.Errorf("%s: %d requests have waited, want at most %d", what, waits, most)
	} else {
		t.Logf("%s: %d of %d waits", what, waits, most)
	}
}

// Everyday work seldom waits for the server.
func TestWaits(t *testing.T) {
	w, c := newWorkplace(t, waitFiles), startCounted(t, Options{})
	for _, l := range workloads() {
		w.prepare(t, l, c.Dir(1), c.Dir(2))
		wantWaits(t, c, 1, l.maxWaits, l.name, func() { testkit.Must(t, w.run(t, c.Dir(1), l.script)) })
		c.Alive()
	}
}

// Three nodes use temporary files in one directory, and leave it empty.
func TestSharedTemporaryDirectory(t *testing.T) {
	w, c := newWorkplace(t, waitFiles), Start(t, Options{Nodes: 3})
	var all errgroup.Group
	for node := 1; node <= c.Nodes(); node++ {
		all.Go(func() error { return w.run(t, c.Dir(node), temporaryFiles) })
	}
	testkit.Must(t, all.Wait())
	testkit.Must(t, allAgree(c))
	if left, err := os.ReadDir(c.Dir(1)); len(left) > 0 || err != nil {
		t.Errorf("the directory has %v: %v", left, err)
	}
}
