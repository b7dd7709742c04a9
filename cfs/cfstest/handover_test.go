package cfstest_test

import (
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// handOver does to an open file what a migration does, and returns its pending error.
func handOver(t *testing.T, f *os.File) unix.Errno {
	t.Helper()
	started, err := unix.IoctlRetInt(int(f.Fd()), sys.CFSStartSync)
	if testkit.Must(t, err); started == 0 {
		return 0
	}
	lost, err := unix.IoctlRetInt(int(f.Fd()), sys.CFSFinishSync)
	testkit.Must(t, err)
	return unix.Errno(lost)
}

// The data of a process that has left survives the death of its node together with the server.
func TestHandoverStoresWrites(t *testing.T) {
	for name, write := range map[string]func(t *testing.T, c *Cluster) *os.File{
		"write": func(t *testing.T, c *Cluster) *os.File {
			f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
			testkit.Must(t, errors.Join(f.Sync(), writeAt(f, 0, "new")))
			return f
		},
		"restarted daemon": func(t *testing.T, c *Cluster) *os.File {
			f := keptOpen(t, c.Dir(1)+"/f", "new", 0)
			c.Do(Kill(1), Run(1))
			return f
		},
		"write-back": func(t *testing.T, c *Cluster) *os.File {
			f := twin(t, c, "/f")
			testkit.Must(t, writeAt(f, 0, "new"))
			return f
		},
		"mapping": func(t *testing.T, c *Cluster) *os.File {
			f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
			mapped := mapFile(t, f, page, readWrite)
			testkit.Must(t, errors.Join(f.Sync(), faulting(func() { copy(mapped, "new") })))
			return f
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{FS: "ext4", Checkpoints: time.Hour})
			if lost := handOver(t, write(t, c)); lost != 0 {
				t.Errorf("pending error: %v", lost)
			}
			c.Do(Pause(Server), PowerCut(1), PowerCut(Server), Run(Server), Evict(1))
			wantAt(t, c.Dir(2)+"/f", 0, "new")
		})
	}
}

// A file without unsynced changes costs a migration no wait for the server.
func TestHandoverOfSyncedFile(t *testing.T) {
	c := Start(t, Options{Nodes: 1, Checkpoints: time.Hour})
	f := openFile(t, testkit.WriteFile(t, c.Dir(1)+"/f", "old", 0o644), os.O_WRONLY)
	testkit.Must(t, f.Sync())
	if started, err := unix.IoctlRetInt(int(f.Fd()), sys.CFSStartSync); started != 0 || err != nil {
		t.Errorf("CFSStartSync returns %d, %v; want 0", started, err)
	}
}

// A handover leaves the error of a lost write pending, and gives it to one open file on the other node.
func TestHandoverPassesError(t *testing.T) {
	c := Start(t, Options{IdleTime: time.Hour, Checkpoints: time.Hour})
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	c.Do(Sync(1), Silence(1))
	testkit.Must(t, writeAt(f, 0, "new"))
	c.Do(Evict(1), Mend(1))
	awaitEviction(t, c)
	lost := handOver(t, f)
	if wantOneSyncError(t, f); lost != unix.EIO || handOver(t, f) != 0 {
		t.Fatalf("pending error: %v; want EIO until fsync has reported it", lost)
	}

	earlier, moved := openFile(t, c.Dir(2)+"/f", os.O_RDWR), openFile(t, c.Dir(2)+"/f", os.O_RDWR)
	testkit.Must(t, unix.IoctlSetPointerInt(int(moved.Fd()), sys.CFSSetWriteError, int(lost)))
	c.Do(Kill(2), Run(2))
	testkit.Must(t, errors.Join(earlier.Sync(), openFile(t, c.Dir(2)+"/f", os.O_RDWR).Sync()))
	wantOneSyncError(t, moved)
	c.Do(Kill(2), Run(2))
	testkit.Must(t, moved.Sync())
}
