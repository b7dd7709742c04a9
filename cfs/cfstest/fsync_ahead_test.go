package cfstest_test

import (
	"errors"
	"os"
	"runtime"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// startCommitting makes one thread of node 1 sync new files and their directory. It returns before the last fsync of
// the directory, which the client has then sent ahead.
func startCommitting(t *testing.T) (c *Cluster, dir *os.File) {
	runtime.LockOSThread()
	t.Cleanup(runtime.UnlockOSThread)
	c = startCounted(t, Options{FS: "ext4", Checkpoints: time.Hour})
	testkit.Must(t, os.Mkdir(c.Dir(1)+"/d", 0o755))
	dir = openFile(t, c.Dir(1)+"/d", os.O_RDONLY)
	var messages uint64
	for i := range 3 {
		if i > 0 {
			before := c.Status(1).Messages
			testkit.Must(t, dir.Sync())
			messages = c.Status(1).Messages - before
		}
		testkit.Must(t, openFile(t, dir.Name()+"/"+strconv.Itoa(i), os.O_WRONLY|os.O_CREATE).Sync())
	}
	if messages != 0 {
		t.Fatalf("the second fsync of the directory has sent %d messages", messages)
	}
	return c, dir
}

// An fsync that was sent ahead does not stand in for one that has more to store.
func TestDirectorySyncCoversLateChanges(t *testing.T) {
	for _, node := range []int{1, 2} {
		t.Run("node "+strconv.Itoa(node), func(t *testing.T) {
			c, dir := startCommitting(t)
			testkit.WriteFile(t, c.Dir(node)+"/d/late", "", 0o644)
			testkit.Must(t, dir.Sync())
			c.Do(Silence(1), Silence(2), PowerCut(Server), Run(Server))
			_, err := os.Stat(c.Export + "/d/late")
			c.Do(Mend(1), Mend(2))
			testkit.Must(t, err)
		})
	}
}

func TestDirectorySyncAheadReportsLoss(t *testing.T) {
	c, dir := startCommitting(t)
	c.Do(Silence(1))
	testkit.Must(t, os.Remove(dir.Name()+"/0"))
	c.Do(Evict(1), Mend(1))
	awaitEviction(t, c)
	if err := dir.Sync(); !errors.Is(err, unix.EIO) {
		t.Errorf("fsync of the directory: %v, want EIO", err)
	}
}
