package cfstest_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// startDamaged starts a cluster whose file "data" is damaged until release is called. Node 3 is dead.
func startDamaged(t *testing.T) (_ *Cluster, release func()) {
	var idle *os.File
	c := startDamagedWith(t, func(dir string) {
		idle = openFile(t, dir+"/data", os.O_RDWR)
		testkit.Must(t, unix.Flock(int(idle.Fd()), unix.LOCK_SH))
	})
	return c, func() { testkit.Must(t, errors.Join(unix.Flock(int(idle.Fd()), unix.LOCK_UN), idle.Close())) }
}

// startDamagedWith is like startDamaged. Before the damage, it calls hold with the directory of node 2.
func startDamagedWith(t *testing.T, hold func(dir string)) *Cluster {
	c := Start(t, Options{Nodes: 3, FS: "ext4", Checkpoints: time.Hour})
	testkit.WriteFile(t, c.Dir(1)+"/data", make([]byte, page), 0o644)
	hold(c.Dir(2))
	copy(mapFile(t, openFile(t, c.Dir(3)+"/data", os.O_RDWR), page, readWrite), "new")
	c.Do(PowerCut(3), Kill(Server), Run(Server), Evict(3))
	return c
}

// After a refused open, the node that keeps the file damaged reports it.
func TestDamageWarning(t *testing.T) {
	c, release := startDamaged(t)
	if _, err := os.ReadFile(c.Dir(1) + "/data"); !errors.Is(err, unix.EIO) {
		t.Fatalf("open: %v, want EIO", err)
	}
	if problem := c.Warning(2); !strings.Contains(problem, "data") {
		t.Errorf("the warning %q does not name the file", problem)
	}
	release()
	testkit.Eventually(t, "the warning ends", func() bool { return c.Warning(2) == "" })
}

// beginInitialization locks and changes the shared memory in the file f, as the first user of an LMDB database does.
const beginInitialization = `lock(f, F_WRLCK); os.ftruncate(f, 8); import mmap; m = mmap.mmap(f, 8); m[0] = 1; None`

// A program that finds its data damaged leaves its shared memory half initialized. The others must not use that.
func TestAbandonedMapping(t *testing.T) {
	for node := 1; node <= 2; node++ {
		t.Run(fmt.Sprint("node ", node), func(t *testing.T) {
			c, release := startDamaged(t)
			first, waiting, late := newActor(t, c.Dir(1)), newActor(t, c.Dir(node)), newActor(t, c.Dir(node))
			first.do(beginInitialization, "ok")
			late.do("lock(f, F_WRLCK)", "EAGAIN")
			first.do(`rw("data")`, "EIO")
			c.Do(Kill(1), Run(1))
			waiting.block("lock(f, F_RDLCK, how=F_SETLKW)")
			release()
			first.do("m.close(); os.close(f)", "ok")
			waiting.ends("EIO")
			c.Do(Kill(Server), Run(Server), Evict(3))
			late.do("lock(f, F_RDLCK, how=F_SETLKW)", "EIO")
			for _, a := range []*actor{waiting, late} {
				a.do("os.close(f)", "ok")
			}
			first.do(`f = rw("f"); rw("data"); lock(f, F_WRLCK)`, "ok")
		})
	}
}

// A killed program exits without waiting for the server. Its lock must last until the file is damaged.
func TestAbandonedMappingInOutage(t *testing.T) {
	c, _ := startDamaged(t)
	first, waiting := newActor(t, c.Dir(1)), newActor(t, c.Dir(2))
	first.do(beginInitialization, "ok")
	first.do(`rw("data")`, "EIO")
	waiting.do("os.pread(f, 1, 0); None", "ok") // revokes the write token
	waiting.block("lock(f, F_RDLCK, how=F_SETLKW)")
	c.Do(Silence(1))
	first.kill()
	c.Do(Mend(1))
	waiting.ends("EIO")
	waiting.do("os.close(f)", "ok")
	waiting.soon(`f = rw("f"); lock(f, F_WRLCK)`, "ok")
}

// The damage does not spread if the program handles the error, is another one, or uses another directory.
func TestUnrelatedMappings(t *testing.T) {
	c, _ := startDamaged(t)
	shellOn(t, c, 1, "mkdir other")
	for _, test := range []struct {
		dir  string
		fail func(*actor)
	}{
		{"/", func(a *actor) {
			a.do(`rw("data")`, "EIO")
			a.do("lock(f, F_UNLCK); lock(f, F_WRLCK)", "ok")
		}},
		{"/", func(a *actor) { a.neighbour().do(`rw("data")`, "EIO") }},
		{"/other", func(a *actor) { a.do(`rw("../data")`, "EIO") }},
	} {
		first, second := newActor(t, c.Dir(1)+test.dir), newActor(t, c.Dir(2)+test.dir)
		first.do(beginInitialization, "ok")
		test.fail(first)
		first.do("m.close(); os.close(f)", "ok")
		second.do("lock(f, F_RDLCK); os.close(f)", "ok")
	}
}
