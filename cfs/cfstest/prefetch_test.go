package cfstest_test

import (
	"fmt"
	"os"
	"runtime"
	"testing"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// listedFiles has node 2 write files in a new directory, and returns their paths below the mount as node 1 lists them.
func listedFiles(t *testing.T, c *Cluster, dir string, count int) (paths []string) {
	for i := range count {
		testkit.WriteFile(t, fmt.Sprint(c.Dir(2), dir, "/", i), "old", 0o644)
	}
	return listedIn(t, c, dir)
}

func listedIn(t *testing.T, c *Cluster, dir string) (paths []string) {
	d, err := os.Open(c.Dir(1) + dir)
	testkit.Must(t, err)
	defer d.Close()
	names, err := d.Readdirnames(0)
	testkit.Must(t, err)
	for _, name := range names {
		paths = append(paths, dir+"/"+name)
	}
	return paths
}

// What was fetched ahead is never used after another node has changed it.
func TestPrefetchedFilesChange(t *testing.T) {
	for name, steps := range map[string][]Step{
		"no fault":        nil,
		"connection lost": {Cut(1)},
		"client killed":   {Kill(1), Run(1)},
		"server killed":   {Kill(Server), Run(Server)},
		"evicted":         {Fence(1), Evict(1)},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{})
			paths := listedFiles(t, c, "/d", 60)
			for _, path := range paths[:3] {
				hasText(t, c.Dir(1)+path, "old")
			}
			testkit.Eventually(t, "files are fetched ahead", func() bool { return c.Status(1).BytesRead > 5*3 })
			if c.Do(steps...); name == "evicted" {
				testkit.Eventually(t, "node 1 has a new session", func() bool {
					s := c.Status(1)
					return s.Evictions > 0 && s.Connected
				})
			}
			for _, path := range paths[3:] {
				f := openFile(t, c.Dir(2)+path, os.O_WRONLY)
				testkit.Must(t, writeAt(f, 0, "new"))
				hasText(t, c.Dir(1)+path, "new")
			}
		})
	}
}

// A listing that was fetched ahead shows the changes of both nodes since.
func TestPrefetchedListingsChange(t *testing.T) {
	runtime.LockOSThread() // a walk is recognised by its thread
	defer runtime.UnlockOSThread()
	c := Start(t, Options{})
	shellOn(t, c, 2, "mkdir t; cd t; mkdir 1 2 3 4 5 6 7 8; for d in *; do >$d/old; done")
	dirs := listedIn(t, c, "/t")
	listedIn(t, c, dirs[0])
	listedIn(t, c, dirs[1])
	testkit.Eventually(t, "the last listing is fetched ahead", func() bool {
		users, err := c.Who(2, dirs[7][1:])
		testkit.Must(t, err)
		return len(users) == 2
	})
	for i, dir := range dirs[2:] {
		at := c.Dir(1+i%2) + dir
		testkit.Must(t, os.Rename(at+"/old", at+"/new"))
		if got := listedIn(t, c, dir); len(got) != 1 || got[0] != dir+"/new" {
			t.Errorf("%s has %v", dir, got)
		}
	}
}

// A program that stops early costs the writer few tokens, and a file that is being written is taken only once.
func TestWrongGuesses(t *testing.T) {
	const files, window = 200, 24
	c := Start(t, Options{})
	paths := listedFiles(t, c, "/d", files)
	busy := openFile(t, c.Dir(2)+paths[5], os.O_WRONLY)
	scan := func() (revokes uint64) {
		for _, path := range paths[:2] {
			testkit.WriteFile(t, c.Dir(2)+path, "old", 0o644)
		}
		testkit.WriteFile(t, c.Dir(2)+"/d/changed", "", 0o644) // so that node 1 lists again
		testkit.Must(t, os.Remove(c.Dir(2)+"/d/changed"))
		testkit.Must(t, writeAt(busy, 0, "x"))
		before := c.Status(2).Revokes
		testkit.Must(t, os.WriteFile(c.Dir(1)+"/d/mine", nil, 0o644))
		testkit.Must(t, os.Remove(c.Dir(1)+"/d/mine"))
		for _, path := range listedIn(t, c, "/d")[:2] {
			statOf(t, c.Dir(1)+path)
		}
		c.Do(Sync(1), Sync(2))
		return c.Status(2).Revokes - before
	}
	if revokes := scan(); revokes < 8 || revokes > window {
		t.Errorf("two files were used, and the writer has lost %d tokens", revokes)
	}
	scan()
	users, err := c.Who(1, paths[5][1:])
	if err != nil || len(users) != 1 || users[0].Token != "write" {
		t.Errorf("the users of the busy file: %+v, %v", users, err)
	}
}
