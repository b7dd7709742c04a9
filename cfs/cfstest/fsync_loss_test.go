package cfstest_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// wantOneSyncError checks that fsync(2) fails exactly once for each file.
func wantOneSyncError(t *testing.T, files ...*os.File) {
	t.Helper()
	for i, f := range files {
		if first, second := f.Sync(), f.Sync(); first == nil || second != nil {
			t.Errorf("fsync of file %d: %v, then %v; want one error", i, first, second)
		}
	}
}

// fillTmpfs uses up the space of a tmpfs, until the returned function is called.
func fillTmpfs(t *testing.T, dir string) (free func()) {
	f := keptOpen(t, dir+"/filler", "", 0)
	var st unix.Statfs_t
	testkit.Must(t, unix.Statfs(dir, &st))
	testkit.Must(t, unix.Fallocate(int(f.Fd()), 0, 0, int64(st.Bavail)*st.Bsize))
	return func() { testkit.Must(t, f.Truncate(0)) }
}

// breakBlock makes the disk fail writes to the first block of a file, until the returned function is called. The block
// becomes the only hole in the disk's image, which is on a full tmpfs.
func breakBlock(t *testing.T, c *Cluster, name string) (repair func()) {
	const fibmap = 1
	f := openFile(t, c.Export+name, os.O_RDONLY)
	block, err := unix.IoctlGetUint32(int(f.Fd()), fibmap)
	testkit.Must(t, errors.Join(err, f.Close()))
	image, base := int(openFile(t, c.Export+".img", os.O_RDWR).Fd()), filepath.Dir(c.Export)
	testkit.Must(t, errors.Join(unix.Fallocate(image, 0, 0, lossDiskSize),
		unix.Fallocate(image, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(block)*page, page),
		unix.Mount("", base, "", unix.MS_REMOUNT, "size=80m")))
	return fillTmpfs(t, base)
}

const lossDiskSize = 64 << 20

// The server's kernel reports the error of a block once, but every open file on every node needs it.
func TestFsyncReportsBadBlock(t *testing.T) {
	for _, finder := range []string{"fsync", "checkpoint"} {
		t.Run(finder, func(t *testing.T) {
			c := Start(t, Options{Nodes: 3, FS: "ext4", Size: lossDiskSize, Checkpoints: time.Hour})
			f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
			intact := keptOpen(t, c.Dir(1)+"/intact", string(make([]byte, 3*page)), 0) // adjacent writes fail together
			others := []*os.File{openFile(t, f.Name(), os.O_RDONLY), openFile(t, c.Dir(2)+"/f", os.O_RDONLY)}
			c.Do(Sync(1))
			repair := breakBlock(t, c, "/f")
			testkit.Must(t, errors.Join(writeAt(f, 0, "new"), writeAt(intact, page, "new")))
			if finder == "fsync" {
				wantOneSyncError(t, f)
			} else {
				others = append(others, f)
			}
			if c.Try(Sync(1)) == nil {
				t.Fatal("the checkpoint succeeded")
			}
			repair()
			for node := 1; node <= 2; node++ {
				first := c.Syncfs(node)
				c.Do(Kill(node), Run(node))
				if second := c.Syncfs(node); first == nil || second != nil {
					t.Errorf("syncfs on node %d: %v, then %v; want one error", node, first, second)
				}
			}
			wantOneSyncError(t, others...)
			testkit.Must(t, errors.Join(intact.Sync(), openFile(t, c.Dir(3)+"/f", os.O_RDONLY).Sync()))
		})
	}
}

// A client with a full log drops its changes if the checkpoint fails. It could not replay them after a power cut.
func TestFsyncReportsDroppedLog(t *testing.T) {
	const journal = 4 << 20
	c := Start(t, Options{FS: "ext4", Size: lossDiskSize, Journal: journal, Checkpoints: time.Hour})
	f, large := keptOpen(t, c.Dir(1)+"/f", "old", 0), keptOpen(t, c.Dir(1)+"/large", "", 0)
	c.Do(Sync(1))
	repair := breakBlock(t, c, "/f")
	testkit.Must(t, errors.Join(writeAt(f, 0, "new"), writeAt(large, 0, string(make([]byte, 2*journal)))))
	repair()
	c.Do(PowerCut(Server), Run(Server))
	wantOneSyncError(t, f)
}

// A migrated writer opens its file again on another node. A write that has returned its error is not a loss.
func TestFsyncReportsLossOfOtherNode(t *testing.T) {
	c := Start(t, Options{IdleTime: time.Hour, Size: lossDiskSize})
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	c.Do(Sync(1), Silence(1))
	testkit.Must(t, writeAt(f, page, "lost"))
	fillTmpfs(t, c.Export)
	c.Do(Mend(1))
	moved := openFile(t, c.Dir(2)+"/f", os.O_WRONLY)
	wantOneSyncError(t, moved, f)
	if writeAt(f, 1<<50, "refused") == nil {
		t.Fatal("a write to a full disk succeeded")
	}
	testkit.Must(t, errors.Join(moved.Sync(), f.Sync()))
}

// The disk has room for only the first of two pages that the kernel writes back together.
func TestMsyncReportsShortWrite(t *testing.T) {
	c := Start(t, Options{Size: 1 << 20})
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	testkit.Must(t, errors.Join(f.Truncate(2*page), f.Sync()))
	fillTmpfs(t, c.Export)
	mapping := mapFile(t, f, 2*page, readWrite)
	copy(mapping[page-1:], "new")
	if err := unix.Msync(mapping, unix.MS_SYNC); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("msync: %v, want ENOSPC", err)
	}
	if c.Syncfs(1) == nil {
		t.Error("syncfs succeeded")
	}
}

// After a power cut, the disk has no room for a write that had succeeded.
func TestFsyncReportsFailedReplay(t *testing.T) {
	c := Start(t, Options{FS: "ext4", Size: lossDiskSize, Checkpoints: time.Hour})
	f := keptOpen(t, c.Dir(1)+"/f", "", 0)
	testkit.Must(t, writeAt(f, 0, string(make([]byte, 64*page))))
	testkit.Must(t, keptOpen(t, c.Dir(1)+"/other", "x", 0).Sync())
	syncDirectory(t, c.Export+"/.cfs/1") // the disk now counts the write as applied
	c.Do(PowerCut(Server))
	testkit.Must(t, os.Truncate(c.Export+"/f", 0)) // in case the kernel had written it back
	filler := keptOpen(t, c.Export+"/filler", "", 0)
	if err := unix.Fallocate(int(filler.Fd()), 0, 0, lossDiskSize); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("fill the disk: %v", err)
	}
	c.Do(Run(Server))
	wantOneSyncError(t, f)
}

// Without CFS, ext4 also keeps serving data that its disk has lost. docs/guarantees.md relies on this.
func TestExt4KeepsLostData(t *testing.T) {
	c := Start(t, Options{FS: "ext4", Size: lossDiskSize, Local: true})
	f := keptOpen(t, c.Export+"/f", "old", 0)
	testkit.Must(t, f.Sync())
	breakBlock(t, c, "/f")
	testkit.Must(t, writeAt(f, 0, "new"))
	wantOneSyncError(t, f)
	wantContent(t, f.Name(), "new")
}
