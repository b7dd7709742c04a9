package cfstest_test

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// load is a random test that calls between before each step, and once more when it has closed its files.
type load func(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(step int) error)

func undisturbed(int) error { return nil }

// startFor starts a cluster that varies with the seed: two or three nodes, a small journal, TLS, and which
// files are opened in the second mount.
func startFor(t *testing.T, seed uint64, fs string) *cfstest.Cluster {
	t.Helper()
	return cfstest.Start(t, cfstest.Options{Nodes: 2 + int(seed%2), FS: fs, Twin: true, TLS: seed%3 == 0,
		Journal: []int{0, 8 << 20}[seed/2%2], TwinSize: []uint64{0, 1, 1}[seed/8%3], Local: *localFlag})
}

// spectator is an inotify(7) group that nobody reads, or -1. For its sake clients echo the changes of other nodes,
// which must change nothing. Half of the seeds have one.
type spectator int

func newSpectator(seed uint64) spectator {
	if seed/4%2 == 1 || without("watch") {
		return -1
	}
	fd, _ := unix.InotifyInit1(unix.IN_CLOEXEC) // others may have used up fs.inotify.max_user_instances
	return spectator(fd)
}

func (s spectator) watch(path string) bool {
	_, err := unix.InotifyAddWatch(int(s), path, unix.IN_ALL_EVENTS|unix.IN_DONT_FOLLOW)
	return err == nil
}

func (s spectator) close() { unix.Close(int(s)) }

// seeded runs a test for each seed, or for that of the command line.
func seeded(t *testing.T, test func(t *testing.T, seed uint64), seeds ...uint64) {
	if *seedFlag != 0 {
		seeds = []uint64{*seedFlag}
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { test(t, seed) })
	}
}

func stepsOr(usual int) int { return cmp.Or(*stepsFlag, usual) }

// onEach runs a load on each kind of export, with the seeds 1, 2 and so on.
func onEach(t *testing.T, l load, steps int, kinds ...string) {
	for i, fs := range kinds {
		t.Run(fs, func(t *testing.T) {
			seeded(t, func(t *testing.T, seed uint64) {
				l(t, startFor(t, seed, fs), seed, stepsOr(steps), undisturbed)
			}, uint64(i+1))
		})
	}
}

// Random operations from several nodes do what they do on a local file system.
func TestDifferential(t *testing.T) { onEach(t, differential, 500, "ext4", "tmpfs") }

// One file holds what was written last, whichever node wrote it and how.
func TestOneFile(t *testing.T) {
	onEach(t, oneFile, 500, "ext4")
	t.Run("twins", func(t *testing.T) {
		seeded(t, func(t *testing.T, seed uint64) {
			c := startFor(t, seed, "ext4")
			twin(t, c, "/other") // or it skips
			oneFile(t, c, seed, stepsOr(700), undisturbed)
			if c.Status(1).Passed+c.Status(2).Passed < 3 {
				t.Error("the file has hardly had a twin")
			}
		}, 8)
	})
}

// After all nodes have done anything at once, they agree.
func TestStorm(t *testing.T) { onEach(t, storm, 100, "ext4") }

// storm is a test in the manner of fsstress: two differs without an oracle on each node. Its seed gives the kinds of
// the operations, not their order.
func storm(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(step int) error) {
	t.Helper()
	// What a local file system says too when others work beside the caller.
	usual := []unix.Errno{unix.ENOENT, unix.EEXIST, unix.ENOTDIR, unix.EISDIR, unix.ENOTEMPTY, unix.EINVAL, unix.ELOOP,
		unix.EACCES, unix.EPERM, unix.EBADF, unix.EBUSY, unix.ENODATA, unix.ERANGE, unix.ENXIO, unix.EOPNOTSUPP}
	var sawStale atomic.Bool // one ESTALE is allowed; see TestRacingDirectoryMoves
	var workers errgroup.Group
	for i := range 2 * c.Nodes() {
		workers.Go(func() error {
			return sys.OnThread(func() error {
				d, err := newDiffer(seed+uint64(i)<<32, []int{1 + i/2}, c.Dir)
				if err != nil {
					return err
				}
				d.judge = func(o outcome) error {
					if errors.Is(o.err, unix.ESTALE) && !sawStale.Swap(true) {
						return nil
					}
					if o.err != nil && !slices.Contains(usual, sys.Errno(o.err)) {
						return o.err
					}
					return nil
				}
				d.run(steps, func(step int) error {
					if c.Alive(); i == 0 {
						return between(step)
					}
					return nil
				})
				err = d.close()
				return d.history.explain(seed, err)
			})
		})
	}
	testkit.Must(t, workers.Wait())
	testkit.Must(t, between(steps))
	if err := allAgree(c); err != nil {
		t.Fatalf("-seed %d: %v", seed, err)
	}
}

// The tests themselves: they find nothing wrong with a local file system, and find a change behind their back.
func TestOracle(t *testing.T) {
	local := cfstest.Options{FS: "ext4", Twin: true, Local: true}
	for name, l := range map[string]load{"differential": differential, "one file": oneFile, "storm": storm} {
		t.Run(name, func(t *testing.T) { l(t, cfstest.Start(t, local), 1, 150, undisturbed) })
	}
	c := cfstest.Start(t, local)
	for _, root := range []string{c.Twin, c.Export} {
		testkit.WriteFile(t, root+"/d/f", "same", 0o644)
	}
	testkit.Must(t, sameTree(false, c.Twin, c.Dir(1)))
	testkit.Must(t, os.WriteFile(c.Export+"/d/f", []byte("some"), 0))
	if err := sameTree(false, c.Twin, c.Dir(1)); err == nil || !strings.Contains(err.Error(), "/d/f") {
		t.Errorf("one byte differs, but: %v", err)
	}
	var found error
	testkit.Must(t, sys.OnThread(func() error {
		d, err := newDiffer(1, []int{1, 2}, func(int) string { return c.Twin }, c.Dir)
		if err == nil {
			d.run(1000, func(int) error { os.Mkdir(c.Export+"/a", 0o700); return nil })
			found = d.close()
		}
		return err
	}))
	if found == nil {
		t.Error("a directory is made behind its back, and the differ finds no difference")
	}
}
