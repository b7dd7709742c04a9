package cfstest_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// When another node moves directories, their paths, their ".." and the mounts in them follow.
func TestMovedDirectory(t *testing.T) {
	script := func(text string) func(*testing.T, *Cluster) {
		return func(t *testing.T, c *Cluster) { shellOn(t, c, 2, text) }
	}
	for _, test := range []struct {
		name string
		move func(*testing.T, *Cluster)
		a, b string // the new paths of p/a and q/b
	}{
		{"renamed", script("mv p/a p/c"), "p/c", "q/b"},
		{"to another parent", script("mv p/a q/"), "q/a", "q/b"},
		{"to an unknown parent", script("mkdir -p x/y; mv p/a x/y/"), "x/y/a", "q/b"},
		{"over an empty directory", script("mv -T p/a q/empty"), "q/empty", "q/b"},
		{"rotated", script("mv p/a p/old; mv q/b p/a"), "p/old", "p/a"},
		{"inverted", script("mv p/a .; mv p a/; mv q/b a/p/"), "a", "a/p/b"},
		{"there and back", script("mv p/a q/; mv q/a p/"), "p/a", "q/b"},
		{"exchanged", func(t *testing.T, c *Cluster) {
			testkit.Must(t, unix.Renameat2(0, c.Dir(2)+"/p/a", 0, c.Dir(2)+"/q/b", unix.RENAME_EXCHANGE))
		}, "q/b", "p/a"},
		{"while the client restarts", func(t *testing.T, c *Cluster) {
			shellOn(t, c, 2, "touch . p p/a q") // takes the tokens
			c.Do(Kill(1))
			shellOn(t, c, 2, "mv p/a q/")
			c.Do(Run(1))
		}, "q/a", "q/b"},
	} {
		for _, watched := range []bool{false, true} {
			t.Run(fmt.Sprint(test.name, "/watched=", watched), func(t *testing.T) {
				c := Start(t, Options{})
				shellOn(t, c, 1, "mkdir -p p/a/mount q/b/mount q/empty")
				held := map[string]*os.File{test.a: mountIn(t, c.Dir(1)+"/p/a"), test.b: mountIn(t, c.Dir(1)+"/q/b")}
				if watched {
					w := watch(t, c.Dir(1), ".", "p", "q")
					test.move(t, c)
					testkit.Must(t, errors.Join(errorOf(os.Stat(c.Dir(1))), os.Mkdir(c.Dir(2)+"/done", 0o755)))
					w.until("done")
				} else {
					test.move(t, c)
				}
				for path, dir := range held {
					wantDirectoryAt(t, dir, c.Dir(1)+"/"+path)
				}
			})
		}
	}
}

// mountIn mounts a tmpfs with one file on dir/mount, and opens dir.
func mountIn(t *testing.T, dir string) *os.File {
	t.Helper()
	f := openFile(t, dir, unix.O_PATH)
	testkit.Must(t, unix.Mount("none", dir+"/mount", "tmpfs", 0, ""))
	testkit.WriteFile(t, dir+"/mount/file", "kept", 0o644)
	return f
}

func wantDirectoryAt(t *testing.T, dir *os.File, path string) {
	t.Helper()
	var got, want unix.Stat_t
	testkit.Must(t, unix.Fstatat(int(dir.Fd()), "..", &got, 0))
	testkit.Eventually(t, "the kernel has it at "+path, func() bool { // like getcwd(3), this sends no request
		has, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", dir.Fd()))
		return has == path
	})
	if testkit.Must(t, unix.Stat(path+"/..", &want)); got.Ino != want.Ino {
		t.Errorf("%s: .. was inode %d, want %d", path, got.Ino, want.Ino)
	}
	wantContent(t, path+"/mount/file", "kept")
}

// A call fails with ESTALE if both of its attempts find a directory that has just been moved (decision 0059). That
// must stay rare, and lose no directory.
func TestRacingDirectoryMoves(t *testing.T) {
	const workers, renames = 8, 500
	c := Start(t, Options{})
	shellOn(t, c, 1, "mkdir -p p/a p/b q/b r/c")
	var group errgroup.Group
	var stale atomic.Int32
	for i := range workers {
		path := func() string { return fmt.Sprintf("%s/%c/%c", c.Dir(1+i%2), 'p'+rand.IntN(3), 'a'+rand.IntN(3)) }
		group.Go(func() error {
			for j := range renames {
				c.Alive()
				flags := []uint{unix.RENAME_NOREPLACE, unix.RENAME_EXCHANGE}[j%2]
				err := unix.Renameat2(unix.AT_FDCWD, path(), unix.AT_FDCWD, path(), flags)
				if errors.Is(err, unix.ESTALE) {
					stale.Add(1)
				} else if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EEXIST) {
					return err
				}
			}
			return nil
		})
	}
	testkit.Must(t, errors.Join(group.Wait(), allAgree(c)))
	if dirs, err := filepath.Glob(c.Export + "/[pqr]/*"); len(dirs) != 4 {
		t.Errorf("the directories are %q (%v), want four", dirs, err)
	}
	if t.Logf("%d of %d renames returned ESTALE", stale.Load(), workers*renames); stale.Load() > workers*renames/50 {
		t.Error("want at most 2%")
	}
}

// Replaying a move for inotify takes the directory back to its old parent for a moment. Lookups wait for its return.
func TestLookupDuringReplayedMove(t *testing.T) {
	c := Start(t, Options{})
	shellOn(t, c, 2, "mkdir -p p/d q")
	const moveEvents = 5 * unix.SizeofInotifyEvent // IN_MOVE_SELF, and two events with a name
	parents := [2]string{"/p", "/q"}
	s := newSpectator(0)
	defer s.close()
	if !s.watch(c.Dir(2)+"/p") || !s.watch(c.Dir(2)+"/q") || !s.watch(c.Dir(2)+"/p/d") {
		t.Fatal("cannot watch the directories")
	}
	for i := range 200 {
		c.Alive()
		from, to := parents[i%2]+"/d", parents[1-i%2]+"/d"
		testkit.Must(t, os.Rename(c.Dir(1)+from, c.Dir(1)+to))
		for began, queued := time.Now(), 0; queued < moveEvents; queued, _ = unix.IoctlGetInt(int(s), unix.TIOCINQ) {
			if err := unix.Access(c.Dir(2)+to, unix.F_OK); err != nil || time.Since(began) > testkit.Patience/2 {
				t.Fatalf("move %d has caused %d bytes of events, want %d; access: %v", i, queued, moveEvents, err)
			}
		}
		testkit.Must(t, errorOf(unix.Read(int(s), make([]byte, page))))
	}
}
