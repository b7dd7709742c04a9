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

// An fsync that gets no quick answer counts as a wait, and does not delay other requests.
func TestSlowFsyncDelaysNothing(t *testing.T) {
	c := startCounted(t, Options{})
	path := c.Dir(1) + "/f"
	f := openFile(t, path, os.O_WRONLY|os.O_CREATE)
	testkit.Must(t, writeAt(f, 0, "x"))
	const syncs = 20
	if waits := waitsOf(c, 1, func() {
		for range syncs {
			testkit.Must(t, f.Sync())
		}
	}); waits < syncs {
		t.Errorf("%d calls of fsync count as %d waits", syncs, waits)
	}
	c.Do(Silence(1))
	var syncer errgroup.Group
	syncer.Go(f.Sync)
	testkit.Eventually(t, "fsync to wait", func() bool { return c.Status(1).Waiting > 0 })
	if data, err := os.ReadFile(path); err != nil || string(data) != "x" {
		t.Errorf("read during fsync: %q, %v", data, err)
	}
	c.Do(Mend(1))
	testkit.Must(t, syncer.Wait())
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
