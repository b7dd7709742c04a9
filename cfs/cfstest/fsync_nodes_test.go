package cfstest_test

import (
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/testkit"
)

// wantOneSyncfsError checks that syncfs(2) fails exactly once on a node.
func wantOneSyncfsError(t *testing.T, c *Cluster, node int) {
	t.Helper()
	if first, second := c.Syncfs(node), c.Syncfs(node); first == nil || second != nil {
		t.Errorf("syncfs on node %d: %v, then %v; want one error", node, first, second)
	}
}

// A node that returns from an eviction reports its lost writes, but not to a program that has recovered elsewhere.
func TestEvictedNodeReportsLoss(t *testing.T) {
	for _, buffered := range []bool{false, true} {
		c := Start(t, Options{IdleTime: time.Hour, Checkpoints: time.Hour})
		var f *os.File
		if buffered {
			f = twin(t, c, "/f")
		} else {
			f = keptOpen(t, c.Dir(1)+"/f", "", 0)
			testkit.Must(t, f.Sync()) // the eviction must lose the writes, not the file
		}
		testkit.Must(t, writeAt(f, 0, string(make([]byte, page))))
		c.Do(Silence(1))
		testkit.Must(t, writeAt(f, 0, "new"))
		c.Do(Evict(1), Mend(1))
		awaitEviction(t, c)
		wantOneSyncfsError(t, c, 1)
		if c.Do(Kill(1), Run(1)); c.Status(1).Loss.File == "" || !c.Status(2).Loss.Time.IsZero() {
			t.Errorf("the status shows the losses %v and %v, want only the first", c.Status(1).Loss, c.Status(2).Loss)
		}
		testkit.Must(t, openFile(t, c.Dir(2)+"/f", os.O_RDWR).Sync())
		interpret(t, c, c.Dir(2), itself).must("fsync(open('.', 0))")
		if f.Sync() == nil {
			t.Error("the writer's fsync succeeded")
		}
	}
}

// Changes that fsync(2) has stored are still in the log when their node is evicted by the next server.
func TestSyncedChangesAreNotLost(t *testing.T) {
	c := Start(t, Options{FS: "ext4", Checkpoints: time.Hour})
	c.Do(Sync(2))
	testkit.Must(t, keptOpen(t, c.Dir(1)+"/f", "synced", 0).Sync())
	c.Do(Pause(1), PowerCut(Server), Run(Server), Evict(1), Resume(1))
	awaitEviction(t, c)
	wantContent(t, c.Dir(1)+"/f", "synced")
	if loss := c.Status(1).Loss; !loss.Time.IsZero() {
		t.Errorf("the status shows the loss %v", loss)
	}
	testkit.Must(t, openFile(t, c.Dir(2)+"/f", os.O_RDONLY).Sync())
	wantOneSyncfsError(t, c, 2) // the server cannot know that no other change followed
}

// The record of a failed write outlives the writer's node and the server, even on a full disk.
func TestLossSurvivesServer(t *testing.T) {
	for _, end := range []Step{Kill(Server), End(Server), PowerCut(Server)} {
		t.Run(end.Act, func(t *testing.T) {
			c := Start(t, Options{IdleTime: time.Hour, Nodes: 3, FS: "ext4", Size: 2 * lossDiskSize, Checkpoints: time.Hour})
			f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
			c.Do(Sync(1), Sync(2), Sync(3), Silence(1)) // a full disk could not record new sessions
			testkit.Must(t, writeAt(f, page, string(make([]byte, 64*page))))
			filler := keptOpen(t, c.Export+"/filler", "", 0)
			if err := unix.Fallocate(int(filler.Fd()), 0, 0, 2*lossDiskSize); !errors.Is(err, unix.ENOSPC) {
				t.Fatalf("fill the disk: %v", err)
			}
			testkit.Must(t, filler.Close())
			c.Do(Mend(1))
			first, second := openFile(t, c.Dir(2)+"/f", os.O_RDONLY), openFile(t, c.Dir(3)+"/f", os.O_RDONLY)
			if loss := c.Status(1).Loss; !loss.Time.IsZero() { // any user could cause it
				t.Errorf("the status shows the loss %v", loss)
			}
			if end.Act == PowerCut(Server).Act {
				c.Do(Sync(1)) // a checkpoint stores the record
			}
			c.Do(PowerCut(1), end, Run(Server), Evict(1))
			wantOneSyncError(t, first)
			wantOneSyncfsError(t, c, 2)

			c.Do(End(Server), Run(Server), Run(1))
			wantOneSyncError(t, second)
			wantOneSyncfsError(t, c, 3)
			later := openFile(t, c.Dir(1)+"/f", os.O_RDONLY)
			testkit.Must(t, errors.Join(first.Sync(), later.Sync(), c.Syncfs(1), c.Syncfs(2)))
		})
	}
}

// A client of e6d5524d does not say whether a program waits for its write. On a full disk, it usually does.
func TestRefusedWriteOfReleasedClient(t *testing.T) {
	c := Start(t, Options{Nodes: 1, Size: 1 << 20})
	f := keptOpen(t, c.Dir(1)+"/f", "", 0)
	old := dialStray(t, c).join(1, 0)
	file := old.find("f")
	old.acquire(file, token.Write)
	fillTmpfs(t, c.Export)
	old.refused(rpc.Request{Op: rpc.Write, File: file, Data: []byte("lost")})
	old.send(rpc.Request{Op: rpc.Release, File: file})
	testkit.Must(t, errors.Join(c.Syncfs(1), f.Sync()))
}

// A writer learns of a disk error before it empties its log, and syncfs(2) reports it without the server.
func TestSyncfsWithoutServer(t *testing.T) {
	c := Start(t, Options{FS: "ext4", Size: lossDiskSize, Checkpoints: time.Hour})
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	c.Do(Sync(1))
	repair := breakBlock(t, c, "/f")
	testkit.Must(t, writeAt(f, 0, "new"))
	wantContent(t, c.Dir(2)+"/f", "new")
	if c.Try(Sync(2)) == nil {
		t.Fatal("the checkpoint succeeded")
	}
	if c.DiskLoss().Time.IsZero() {
		t.Error("the server's status shows no loss")
	}
	repair()
	c.Do(Sync(2))
	testkit.Eventually(t, "the log is empty", func() bool { return c.Status(1).Journal == 0 })
	c.Do(Kill(Server))
	if c.Syncfs(1) == nil {
		t.Error("syncfs succeeded")
	}
	c.Do(Run(Server))
	testkit.Must(t, c.Syncfs(1))
}

// syncfs(2) stores the changes that the server has received from a node that is now dead.
func TestSyncfsCoversDeadNode(t *testing.T) {
	for _, between := range [][]Step{nil, {Kill(Server), Run(Server)}} {
		c := Start(t, Options{FS: "ext4", Checkpoints: time.Hour})
		testkit.WriteFile(t, c.Dir(1)+"/f", "new", 0o644)
		wantContent(t, c.Dir(2)+"/f", "new")
		awaitIdle(t, c)
		c.Do(append([]Step{PowerCut(1), Evict(1)}, between...)...)
		wantContent(t, c.Dir(2)+"/f", "new")
		testkit.Must(t, errors.Join(unix.Statfs(c.Dir(2), new(unix.Statfs_t)), c.Syncfs(2)))
		c.Do(PowerCut(Server))
		wantContent(t, c.Export+"/f", "new")
		c.Do(Run(Server))
	}
}
