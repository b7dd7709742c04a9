package cfstest_test

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// Replies that carry attributes do not undo another node's extension of a file, even if the file is not open.
func TestRepliesKeepSize(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Nodes: 2})
	for name, call := range map[string]func(path string, size int64) error{
		"stat":     func(path string, _ int64) error { return unix.Stat(path, &unix.Stat_t{}) },
		"truncate": func(path string, size int64) error { return unix.Truncate(path, size+1) },
		"chmod":    func(path string, _ int64) error { return unix.Chmod(path, 0o600) },
		"link": func(path string, _ int64) error {
			return errors.Join(unix.Link(path, path+".2"), unix.Unlink(path+".2"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			remote, local := testkit.WriteFile(t, c.Dir(1)+"/"+name, "", 0o644), c.Dir(2)+"/"+name
			var size atomic.Int64
			var done atomic.Bool
			group, ctx := errgroup.WithContext(t.Context())
			for i := range 3 {
				group.Go(func() error { return watchSize(local, &size, &done, 1+i*20) })
			}
			group.Go(func() (err error) {
				defer done.Store(true)
				for i := 0; i < stepsOr(150) && err == nil && ctx.Err() == nil; i++ {
					c.Alive()
					if err = unix.Truncate(remote, size.Load()+2); err == nil {
						err = call(local, size.Add(2))
					}
				}
				return err
			})
			testkit.Must(t, group.Wait())
		})
	}
}

// watchSize checks that stat(2) reports at least size, and that the kernel's cached size never falls. It looks the
// path up the given number of times after each stat(2).
func watchSize(path string, size *atomic.Int64, done *atomic.Bool, lookups int) error {
	for !done.Load() {
		var st unix.Stat_t
		want := size.Load()
		if err := unix.Stat(path, &st); err != nil {
			return err
		} else if st.Size < want {
			return fmt.Errorf("stat reports the size %d, want at least %d", st.Size, want)
		}
		for range lookups {
			var x unix.Statx_t
			if err := unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &x); err != nil {
				return err
			} else if int64(x.Size) < want {
				return fmt.Errorf("the kernel's size has fallen from %d to %d", want, x.Size)
			}
		}
	}
	return nil
}

// A stat(2) that races with the removal of a second name does not make the kernel regard the file as deleted.
func TestRepliesKeepLinkCount(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{Nodes: 1})
	for name, remove := range map[string]func(path string) error{
		"unlink": unix.Unlink,
		"rename": func(path string) error {
			return errors.Join(unix.Mknod(path+".new", 0o600, 0), unix.Rename(path+".new", path), unix.Unlink(path))
		},
	} {
		t.Run(name, func(t *testing.T) {
			path := testkit.WriteFile(t, c.Dir(1)+"/"+name, "", 0o644)
			var done atomic.Bool
			var group errgroup.Group
			for range 3 {
				group.Go(func() error { return watchSize(path, new(atomic.Int64), &done, 0) })
			}
			var err error
			for i := 0; i < stepsOr(1000) && err == nil; i++ {
				c.Alive()
				err = errors.Join(os.Link(path, path+".2"), remove(path+".2"))
			}
			done.Store(true)
			testkit.Must(t, errors.Join(err, group.Wait()))
		})
	}
}

// git add links and unlinks each object, and git commit looks at them all. It need not wait for unlinks that are over.
func TestStatAfterUnlinks(t *testing.T) {
	const files = 50
	c := cfstest.Start(t, cfstest.Options{Nodes: 1})
	add, commit := newActor(t, c.Dir(1)), newActor(t, c.Dir(1))
	each := func(calls string) string { return fmt.Sprintf("[(%s) for i in range(%d)]; None", calls, files) }
	add.do(each(`os.mknod("tmp"), os.link("tmp", str(i)), os.unlink("tmp")`), "ok")
	c.Do(cfstest.Sync(1))
	before := c.Status(1)
	commit.do(each("os.stat(str(i))"), "ok")
	after := c.Status(1)
	if waits := (after.Requests - after.Hits) - (before.Requests - before.Hits); waits > files/5 {
		t.Errorf("%d requests waited for stat(2) of %d files", waits, files)
	}
}
