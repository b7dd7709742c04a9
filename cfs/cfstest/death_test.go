package cfstest_test

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

func wantContent(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("%s has %.40q (%v), want %.40q", path, got, err, want)
	}
}

// keptOpen makes a file that has a text, and stays open.
func keptOpen(t *testing.T, path, text string, flags int) *os.File {
	t.Helper()
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC|flags, 0o644)
	testkit.Must(t, err)
	f := os.NewFile(uintptr(fd), path)
	t.Cleanup(func() { f.Close() })
	_, err = f.WriteString(text)
	testkit.Must(t, err)
	return f
}

func syncDirectory(t *testing.T, dir string) {
	t.Helper()
	f, err := os.Open(dir)
	testkit.Must(t, err)
	testkit.Must(t, errors.Join(f.Sync(), f.Close()))
}

// The power cut is real. Anybody on this computer may call sync(2), so it has some tries.
func TestPowerCutLosesData(t *testing.T) {
	c := Start(t, Options{Nodes: 1, FS: "ext4"})
	for range 10 {
		testkit.WriteFile(t, c.Export+"/behind", "not synced", 0o644)
		c.Do(PowerCut(Server), Run(Server))
		if text, _ := os.ReadFile(c.Export + "/behind"); string(text) != "not synced" {
			return
		}
		testkit.Retry(t, "unsynced data survived the power cut")
		testkit.Must(t, os.Remove(c.Export+"/behind"))
	}
	t.Error("what was not synced outlasts each power cut")
}

// Each way to sync puts the data on the server's disk: they outlast a power cut of the client and the server at once.
func TestSyncedIsOnDisk(t *testing.T) {
	text := strings.Repeat("synced\n", 10_000)
	for name, write := range map[string]func(t *testing.T, c *Cluster, path string){
		"fsync":  func(t *testing.T, _ *Cluster, path string) { testkit.Must(t, keptOpen(t, path, text, 0).Sync()) },
		"O_SYNC": func(t *testing.T, _ *Cluster, path string) { keptOpen(t, path, text, unix.O_SYNC) },
		"msync": func(t *testing.T, _ *Cluster, path string) {
			f := keptOpen(t, path, strings.Repeat("-", len(text)), 0)
			mapping, err := unix.Mmap(int(f.Fd()), 0, len(text), unix.PROT_WRITE, unix.MAP_SHARED)
			testkit.Must(t, err)
			t.Cleanup(func() { unix.Munmap(mapping) })
			testkit.Must(t, faulting(func() { copy(mapping, text) }))
			testkit.Must(t, unix.Msync(mapping, unix.MS_SYNC))
		},
		"rename": func(t *testing.T, c *Cluster, path string) {
			testkit.Must(t, keptOpen(t, path+".new", text, 0).Sync())
			testkit.Must(t, os.Rename(path+".new", path))
			syncDirectory(t, c.Dir(1))
		},
		"fsync on another node": func(t *testing.T, c *Cluster, path string) {
			keptOpen(t, path, text, 0)
			testkit.Must(t, keptOpen(t, c.Dir(2)+"/file", "", 0).Sync())
		},
		"Sync": func(t *testing.T, c *Cluster, path string) {
			testkit.WriteFile(t, path, text, 0o644)
			c.Do(Sync(1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{FS: "ext4"})
			write(t, c, c.Dir(1)+"/file")
			c.Do(Pause(Server), PowerCut(1), PowerCut(2), PowerCut(Server), Run(Server), Run(1), Evict(2))
			wantContent(t, c.Dir(1)+"/file", text)
		})
	}
}

// What was replayed does not wait for the next checkpoint, which a server that dies soon never takes.
func TestReplayedIsOnDisk(t *testing.T) {
	c := Start(t, Options{Nodes: 1, FS: "ext4", Checkpoints: time.Hour})
	testkit.WriteFile(t, c.Dir(1)+"/file", "not synced", 0o644)
	c.Do(PowerCut(Server), Run(Server))
	testkit.Eventually(t, "the client may forget it", func() bool { return c.Status(1).Journal == 0 })
	c.Do(Pause(Server), PowerCut(1), PowerCut(Server), Run(Server), Run(1))
	wantContent(t, c.Dir(1)+"/file", "not synced")
}

// A node dies with tokens, an unlinked file and changes that it has not sent. The others wait until its death is
// known, find what it had synced, and go on.
func TestDeadClient(t *testing.T) {
	for name, known := range map[string][]Step{
		"evicted":            {Evict(1), Mend(1), Run(1)},
		"it starts anew":     {Mend(1), Run(1)},
		"during a recovery":  {Kill(Server), Run(Server), Evict(1), Mend(1), Run(1)},
		"before a power cut": {Evict(1), PowerCut(Server), Run(Server), Evict(1), Mend(1), Run(1)},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{FS: "ext4"})
			testkit.Must(t, os.Mkdir(c.Dir(1)+"/d", 0o755))
			keptOpen(t, c.Dir(1)+"/d/unlinked", "text", 0)
			testkit.Must(t, os.Remove(c.Dir(1)+"/d/unlinked"))
			f := keptOpen(t, c.Dir(1)+"/d/file", "synced", 0)
			testkit.Must(t, f.Sync())
			_, err := f.WriteString(", or not")
			testkit.Must(t, err)
			c.Do(Silence(1), PowerCut(1), Cut(1))

			var death errgroup.Group
			death.Go(func() error { return c.Try(append([]Step{Last(20 * time.Millisecond)}, known...)...) })
			text, err := os.ReadFile(c.Dir(2) + "/d/file")
			testkit.Must(t, errors.Join(err, death.Wait()))
			// ext4 commits the size of a file that grows within a block without waiting for the data.
			zeros := name == "before a power cut" && string(text) == "synced"+strings.Repeat("\x00", len(", or not"))
			if string(text) != "synced" && string(text) != "synced, or not" && !zeros {
				t.Errorf("the file has %q", text)
			}
			testkit.WriteFile(t, c.Dir(2)+"/d/file", "goes on", 0o644)
			testkit.WriteFile(t, c.Dir(2)+"/d/unlinked", "another", 0o644)
			wantContent(t, c.Dir(1)+"/d/file", "goes on")
			testkit.Must(t, allAgree(c))
			testkit.Eventually(t, "the unlinked file is freed", func() bool { return c.ServerStatus(2).Orphans == 0 })
		})
	}
}

// A node that was taken for dead comes back. What it had not sent is lost, and it is told so; of what it had cached,
// nothing is used again.
func TestEvictedComesBack(t *testing.T) {
	for name, back := range map[string]func(t *testing.T, c *Cluster, mend *errgroup.Group){
		"fenced": func(_ *testing.T, c *Cluster, mend *errgroup.Group) { // the questions come before the answers can
			c.Do(Fence(1))
			mend.Go(func() error { return c.Try(Last(20*time.Millisecond), Cut(1), Mend(1)) })
		},
		"its messages arrive late": func(t *testing.T, c *Cluster, _ *errgroup.Group) {
			c.Do(Mend(1))
			awaitEviction(t, c)
		},
		"with a new daemon and a new server": func(t *testing.T, c *Cluster, _ *errgroup.Group) {
			c.Do(Kill(1), Cut(1), Kill(Server), Run(Server), Mend(1), Run(1))
			awaitEviction(t, c)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{IdleTime: time.Hour, FS: "ext4"})
			one, two := c.Dir(1)+"/d", c.Dir(2)+"/d"
			for _, name := range []string{"/changed", "/removed", "/replaced", "/chmod"} {
				testkit.WriteFile(t, two+name, "old", 0o644)
			}
			reader, err := os.Open(one + "/changed")
			testkit.Must(t, err)
			defer reader.Close()
			f := keptOpen(t, one+"/file", "sync", 0)
			testkit.Must(t, f.Sync())
			testkit.Must(t, sameTree(true, one, one))
			testkit.Must(t, isAs(one+"/created", 0, true))
			_, err = f.WriteAt([]byte("SYNC"), 0) // it has the token to write
			testkit.Must(t, errors.Join(err, f.Sync()))
			c.Do(Silence(1))
			_, err = f.WriteAt([]byte("lost"), 0)
			testkit.Must(t, err)
			c.Do(Evict(1))

			wantContent(t, two+"/file", "SYNC")
			for _, name := range []string{"/file", "/changed", "/created", "/new"} {
				testkit.WriteFile(t, two+name, "new", 0o644)
			}
			testkit.Must(t, errors.Join(os.Remove(two+"/removed"), os.Rename(two+"/new", two+"/replaced"),
				os.Chmod(two+"/chmod", 0o600)))
			var mend errgroup.Group
			defer func() { testkit.Must(t, mend.Wait()) }()
			back(t, c, &mend)

			text := make([]byte, 3)
			if _, err := reader.ReadAt(text, 0); string(text) != "new" && !errors.Is(err, unix.EIO) {
				t.Errorf("a file that was open has %q (%v), want the new text or EIO", text, err)
			}
			testkit.Must(t, errors.Join(isAs(one+"/removed", 0, true), isAs(one+"/created", 3, true)))
			testkit.Must(t, sameTree(true, two, one))
			if err := f.Sync(); !errors.Is(err, unix.EIO) {
				t.Errorf("fsync of what was lost: %v, want EIO", err)
			}
			f.Close()
			wantContent(t, two+"/file", "new")
			testkit.WriteFile(t, one+"/file", "back", 0o644)
			wantContent(t, two+"/file", "back")
		})
	}
}

func awaitEviction(t *testing.T, c *Cluster) {
	t.Helper()
	testkit.Eventually(t, "the client knows of its eviction, and has a new session", func() bool {
		s := c.Status(1)
		return s.Evictions > 0 && s.Connected
	})
}

// A client that leaves takes nothing with it, and no later server waits for it.
func TestLeaving(t *testing.T) {
	c := Start(t, Options{FS: "ext4"})
	testkit.WriteFile(t, c.Dir(1)+"/d/file", "left", 0o644)
	c.Do(Leave(1), PowerCut(Server), Run(Server))
	wantContent(t, c.Dir(2)+"/d/file", "left")
	c.Do(Run(1))
	testkit.Must(t, allAgree(c))
}

// What is replayed after a power cut does not undo a later change that the disk has already.
func TestReplayKeepsTimes(t *testing.T) {
	c := Start(t, Options{FS: "ext4"})
	dir := c.Dir(1) + "/d"
	testkit.Must(t, errors.Join(os.Mkdir(dir, 0o755), os.Chtimes(dir, time.Unix(1, 0), time.Unix(1, 0))))
	testkit.Must(t, keptOpen(t, dir+"/file", "text", 0).Sync())
	c.Do(PowerCut(Server), Run(Server))
	testkit.Must(t, allAgree(c))
}

// The whiteout of a rename is a new inode. Later changes name it, so a replay must not make another one.
func TestReplayKeepsWhiteout(t *testing.T) {
	c := Start(t, Options{FS: "ext4"})
	file := testkit.WriteFile(t, c.Dir(1)+"/a", "text", 0o644)
	testkit.Must(t, unix.Renameat2(unix.AT_FDCWD, file, unix.AT_FDCWD, c.Dir(1)+"/b", unix.RENAME_WHITEOUT))
	testkit.Must(t, os.Rename(file, c.Dir(1)+"/c"))
	c.Do(PowerCut(Server), Run(Server))
	testkit.Must(t, allAgree(c))
	testkit.Must(t, isAs(c.Dir(2)+"/a", 0, true))
}
