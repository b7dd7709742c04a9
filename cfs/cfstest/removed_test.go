package cfstest_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

func heldDirectory(t *testing.T, path string, flags int) int {
	t.Helper()
	fd, err := unix.Open(path, unix.O_DIRECTORY|unix.O_CLOEXEC|flags, 0)
	testkit.Must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

// awaitOrphans waits until the server keeps no more than so many removed files.
func awaitOrphans(t *testing.T, c *Cluster, most int) {
	t.Helper()
	testkit.Eventually(t, "what nobody has is freed", func() bool { return c.ServerStatus(1).Orphans <= most })
}

// useRemoved does all that can be tried with a removed directory of the first node.
func (s *scene) useRemoved(what string, fd int, ino uint64) {
	var st unix.Stat_t
	self, value := fmt.Sprint("/proc/self/fd/", fd), make([]byte, 16)
	s.note(what+": stat", unix.Fstat(fd, &st), attributes(&st), st.Ino == ino)
	s.note(what+": getxattr", errorOf(unix.Getxattr(self, "user.a", value)), string(value))
	s.note(what+": change", unix.Chmod(self, st.Mode&0o777^0o004), unix.Chown(self, int(st.Uid)+1, -1),
		unix.Setxattr(self, "user.a", []byte(fmt.Sprint(st.Uid)), 0))
	s.note(what+": list", errorOf(entriesAt(fd, ".")))
	s.note(what+": names", unix.Mkdirat(fd, "d", 0o755), unix.Mknodat(fd, "f", unix.S_IFREG, 0),
		unix.Linkat(unix.AT_FDCWD, s.a+"/file", fd, "l", 0), unix.Renameat(unix.AT_FDCWD, s.a+"/file", fd, "r"))
	s.note(what+": ENOENT comes first", unix.Linkat(unix.AT_FDCWD, s.a, fd, "l", 0))
	asUID(s.T, 1001, func() { s.note(what+": before EACCES", unix.Mkdirat(fd, "d", 0o755)) })
	s.note(what+": its parent", unix.Fstatat(fd, "../sibling", &st, 0))
}

// A directory that is removed while a program has it is as on ext4, whichever node removes it and whatever is killed.
func TestRemovedDirectory(t *testing.T) {
	c := likeExt4(t, Options{}, func(s *scene) {
		testkit.WriteFile(t, s.a+"/file", "", 0o644)
		testkit.WriteFile(t, s.a+"/p/sibling", "", 0o644)
		replace := func(path string) error {
			return errors.Join(os.Mkdir(path+".new", 0o700), unix.Rename(path+".new", path))
		}
		var fds []int
		var inos []uint64
		for _, root := range []string{s.a, s.b} {
			for _, remove := range []func(string) error{unix.Rmdir, replace, func(path string) error {
				// The holder's kernel has it by no name.
				return errors.Join(unix.Rename(path, path+".old"), errorOf(os.ReadDir(s.a+"/p")), unix.Rmdir(path+".old"))
			}} {
				name := fmt.Sprint("/p/", len(fds))
				var st unix.Stat_t
				testkit.Must(t, errors.Join(os.Mkdir(s.b+name, 0o755), unix.Stat(s.b+name, &st)))
				fds, inos = append(fds, heldDirectory(t, s.a+name, unix.O_PATH)), append(inos, st.Ino)
				testkit.Must(t, errors.Join(unix.Chown(root+name, 7, 8), unix.Setxattr(root+name, "user.a", []byte("a"), 0),
					remove(root+name)))
			}
		}
		for round, fault := range [][]Step{nil, {Kill(1), Run(1)}, {Kill(Server), Run(Server)},
			{PowerCut(Server), Run(Server)}} {
			if s.disk == s.c.Export {
				s.c.Do(fault...)
			}
			if s.disk == s.c.Export && round == 0 { // one that was removed later is gone: the server has had its chance
				testkit.Must(t, errors.Join(os.Mkdir(s.a+"/later", 0o755), unix.Rmdir(s.a+"/later")))
				awaitOrphans(t, s.c, len(fds))
			}
			for i, fd := range fds {
				s.useRemoved(fmt.Sprint("round ", round, ", directory ", i), fd, inos[i])
			}
		}
		for i := range 30 {
			var st unix.Stat_t
			path := fmt.Sprint(s.b, "/p/new", i)
			if testkit.Must(t, errors.Join(os.Mkdir(path, 0o755), unix.Stat(path, &st))); slices.Contains(inos, st.Ino) {
				t.Errorf("%s has the number of a directory that is held", path)
			}
		}
	})
	testkit.Must(t, allAgree(c))
}

// A removed tree is freed although another node has it cached, never looks again, and may have missed the events.
func TestRemovedTreeIsFreed(t *testing.T) {
	for name, faults := range map[string][2][]Step{
		"told":     {},
		"restarts": {{Kill(2)}, {Run(2)}},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{FS: "ext4"})
			for i := range 20 {
				testkit.WriteFile(t, fmt.Sprint(c.Dir(1), "/tree/", i/5, "/", i, "/file"), "", 0o644)
			}
			testkit.Must(t, errorOf(tree(c.Dir(2), false)))
			// The first node takes all tokens, and so needs nothing more of the second.
			if out, err := c.Command(c.Dir(1), "chmod -R 700 .").CombinedOutput(); err != nil {
				t.Fatalf("chmod: %v: %s", err, out)
			}
			c.Do(faults[0]...)
			testkit.Must(t, os.RemoveAll(c.Dir(1)+"/tree"))
			c.Do(append([]Step{Sync(1)}, faults[1]...)...)
			awaitOrphans(t, c, 0)
			if left := sortedNames(t, c.Export+"/.cfs/orphans"); len(left) > 0 {
				t.Errorf("the disk still has %q", left)
			}
		})
	}
}

// A directory replaces another in two steps. A server that is killed between them leaves the second to the next one.
func TestReplayEndsReplacement(t *testing.T) {
	c := Start(t, Options{FS: "ext4", IdleTime: time.Hour})
	testkit.WriteFile(t, c.Dir(1)+"/d/dir/file", "text", 0o644) // not in the root, whose token node 2 takes when it starts
	testkit.Must(t, os.Mkdir(c.Dir(1)+"/d/empty", 0o755))
	testkit.Eventually(t, "the log is empty", func() bool { return c.Try(Sync(1)) == nil && c.Status(1).Journal == 0 })
	c.Do(Kill(Server))
	var rename errgroup.Group
	rename.Go(func() error { return unix.Rename(c.Dir(1)+"/d/dir", c.Dir(1)+"/d/empty") })
	testkit.Eventually(t, "the rename is in the log", func() bool { return c.Status(1).Journal > 0 })
	testkit.Must(t, unix.Renameat2(unix.AT_FDCWD, c.Export+"/d/dir", unix.AT_FDCWD, c.Export+"/d/empty", unix.RENAME_EXCHANGE))
	c.Do(Run(Server))
	testkit.Must(t, rename.Wait())
	wantContent(t, c.Dir(2)+"/d/empty/file", "text")
	testkit.Must(t, errors.Join(isAs(c.Dir(2)+"/d/dir", 0, true), allAgree(c)))
}

// A directory that replaces another keeps its mtime.
func TestReplacementKeepsTime(t *testing.T) {
	c, old := Start(t, Options{FS: "xfs"}), time.Unix(1, 0)
	from, to := c.Dir(1)+"/from", c.Dir(1)+"/d/to"
	testkit.Must(t, errors.Join(os.Mkdir(from, 0o755), os.MkdirAll(to, 0o755), os.Chtimes(from, old, old),
		unix.Rename(from, to)))
	if info, err := os.Stat(c.Dir(2) + "/d/to"); err != nil || !info.ModTime().Equal(old) {
		t.Errorf("%+v, %v", info, err)
	}
}

// The event alone deletes a removed directory that was moved to a parent which the kernel did not have.
func TestRemovedWithoutName(t *testing.T) {
	c := Start(t, Options{})
	one, two := c.Dir(1), c.Dir(2)
	testkit.Must(t, errors.Join(os.MkdirAll(one+"/a/b", 0o755), os.Mkdir(two+"/unseen", 0o755)))
	held := fmt.Sprint("/proc/self/fd/", heldDirectory(t, one+"/a/b", unix.O_PATH))
	testkit.Must(t, errors.Join(os.Rename(two+"/a/b", two+"/unseen/b"), errorOf(os.ReadDir(one+"/a")),
		unix.Rmdir(two+"/unseen/b")))
	testkit.Eventually(t, "it is deleted", func() bool {
		path, _ := os.Readlink(held)
		return strings.HasSuffix(path, "/unseen/b (deleted)")
	})
}
