package cfstest_test

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// reject makes changes of node 1 fail after their calls have returned. The files are immutable meanwhile.
func reject(t *testing.T, c *Cluster, change func(), names ...string) {
	t.Helper()
	const immutable = 0x10 // FS_IMMUTABLE_FL
	toggle := func() {
		for _, name := range names {
			f := openFile(t, c.Export+name, os.O_RDONLY)
			flags, err := unix.IoctlGetInt(int(f.Fd()), unix.FS_IOC_GETFLAGS)
			testkit.Must(t, errors.Join(err,
				unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, flags^immutable), f.Close()))
		}
	}
	c.Do(Sync(1))
	toggle()
	change()
	c.ServerStatus(1) // it follows the changes
	toggle()
}

// The failed change of a directory is reported to each process that may have had it open.
func TestDirectoryErrorReachesEachProcess(t *testing.T) {
	c := Start(t, Options{FS: "ext4"})
	testkit.WriteFile(t, c.Dir(1)+"/d/f", "", 0o644)
	var users []*interpreter
	for i, node := range []int{1, 1, 2, 2} {
		users = append(users, interpret(t, c, c.Dir(node), itself))
		users[i].must("d := open('d', 0)")
	}
	testkit.WriteFile(t, c.Dir(1)+"/d/g", "", 0o644)
	reject(t, c, func() { testkit.Must(t, os.Remove(c.Dir(1)+"/d/f")) }, "/d")
	for _, p := range users {
		p.want("fsync(d)", "EPERM")
		p.must("fsync(d)")
	}
	c.Do(Last(30 * time.Millisecond)) // start times have a resolution of 10 ms
	testkit.Must(t, c.Command(c.Dir(2), "sync d").Run())
}

// An open file learns of a loss that was reported elsewhere, although its node has been declared dead.
func TestErrorReachesEvictedNode(t *testing.T) {
	c := Start(t, Options{Nodes: 4, FS: "ext4"})
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	early, late := openFile(t, c.Dir(2)+"/f", os.O_RDONLY), openFile(t, c.Dir(3)+"/f", os.O_RDONLY)
	testkit.Must(t, writeAt(f, 0, "old"))
	c.Do(Pause(2), Evict(2), PowerCut(4), Evict(4))
	reject(t, c, func() { testkit.Must(t, writeAt(f, 0, "new")) }, "/f")
	wantOneSyncError(t, f)
	c.Do(Evict(3), Resume(2), Run(4))
	wantOneSyncError(t, early, late)
	testkit.Must(t, openFile(t, c.Dir(4)+"/f", os.O_RDONLY).Sync())
}

// The record of a failed write needs no checkpoint to survive a power cut.
func TestLossSurvivesPowerCut(t *testing.T) {
	c := Start(t, Options{FS: "ext4", Checkpoints: time.Hour})
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	reject(t, c, func() { testkit.Must(t, writeAt(f, 0, "new")) }, "/f")
	c.Do(PowerCut(Server), Run(Server))
	wantOneSyncError(t, openFile(t, c.Dir(2)+"/f", os.O_RDONLY))
}

// A full disk records the failed writes of many files.
func TestFullDiskRecordsLosses(t *testing.T) {
	for fs, count := range map[string]int{"ext4": 1100, "btrfs": 1} {
		t.Run(fs, func(t *testing.T) {
			const size = 256 << 20
			c := Start(t, Options{FS: fs, Size: size, IdleTime: time.Hour})
			var files []*os.File
			for i := range count {
				files = append(files, keptOpen(t, fmt.Sprint(c.Dir(1), "/", i), "", 0))
			}
			c.Do(Sync(1), Sync(2), Silence(1))
			for _, f := range files {
				testkit.Must(t, writeAt(f, page, "lost"))
			}
			filler := keptOpen(t, c.Export+"/filler", "", 0)
			for end, step := int64(0), int64(size); step >= page; step /= 2 {
				for unix.Fallocate(int(filler.Fd()), 0, end, step) == nil {
					end += step
				}
			}
			c.Do(Mend(1), Sync(1), Kill(Server), Run(Server))
			wantOneSyncError(t, openFile(t, fmt.Sprint(c.Dir(2), "/", count-1), os.O_RDONLY))
		})
	}
}

// Without CFS, a failed append also leaves the larger size and then reads as zeros. docs/guarantees.md relies on this.
func TestExt4ReadsZerosAfterLostAppend(t *testing.T) {
	c := Start(t, Options{FS: "ext4", Size: lossDiskSize, Local: true})
	f := keptOpen(t, c.Export+"/f", "old", 0)
	testkit.Must(t, f.Sync())
	breakBlock(t, c, "/f")
	testkit.Must(t, writeAt(f, 3, "new"))
	wantOneSyncError(t, f)
	wantContent(t, f.Name(), "oldnew")
	testkit.Must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	wantAt(t, f.Name(), 3, "\x00\x00\x00")
}
