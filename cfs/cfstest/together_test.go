package cfstest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// The loads of this file have workers on all nodes at once. The first worker calls between.

func TestOneDirectory(t *testing.T)  { onEach(t, oneDirectory, 40, "ext4") }
func TestReplacement(t *testing.T)   { onEach(t, replacement, 40, "ext4") }
func TestSharedCounter(t *testing.T) { onEach(t, sharedCounter, 40, "ext4") }
func TestAppenders(t *testing.T)     { onEach(t, appenders, 60, "ext4") }

// worker is one of several goroutines of a test.
type worker struct {
	*rand.Rand
	ctx       context.Context // ends when another one has failed
	id, node  int
	dir       string // the root on its node
	otherNode func() string
	between   func(step int) error
}

// together runs so many workers on each node, and then between for the last time.
func together(t *testing.T, c *cfstest.Cluster, each int, seed uint64, steps int, between func(int) error,
	work func(w worker) error) {
	t.Helper()
	s := newSpectator(seed)
	defer s.close()
	for node := 1; node <= c.Nodes() && s >= 0; node++ {
		testkit.Must(t, filepath.WalkDir(c.Dir(node), func(path string, _ fs.DirEntry, err error) error {
			s.watch(path)
			return err
		}))
	}
	group, ctx := errgroup.WithContext(t.Context())
	for i := range each * c.Nodes() {
		w := worker{Rand: rand.New(rand.NewPCG(seed, uint64(i))), ctx: ctx, id: i, node: 1 + i%c.Nodes()}
		w.dir = c.Dir(w.node)
		w.otherNode = func() string { return c.Dir(1 + (w.node+w.IntN(c.Nodes()-1))%c.Nodes()) }
		w.between = func(step int) error {
			if c.Alive(); i == 0 && ctx.Err() == nil {
				return between(step)
			}
			return ctx.Err()
		}
		group.Go(func() error { return work(w) })
	}
	err := group.Wait()
	if err == nil {
		err = between(steps)
	}
	if err == nil {
		err = allAgree(c)
	}
	if err != nil {
		t.Fatalf("-seed %d: %v", seed, err)
	}
}

// oneDirectory: all create, rename and unlink in one directory, each its own names, and after each change look from
// another node, which has the name as it was in its cache.
func oneDirectory(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(int) error) {
	testkit.Must(t, os.MkdirAll(c.Dir(1)+"/a/b", 0o755))
	together(t, c, 2, seed, steps, between, func(w worker) error {
		var h history
		var sizes [3]int // of its files; 0: there is none
		path := func(i int) string { return fmt.Sprintf("/a/b/w%d-%d", w.id, i) }
		for step := range steps {
			i, j := w.IntN(3), w.IntN(3)
			err := w.between(step)
			switch {
			case err != nil:
				return err
			case sizes[i] == 0:
				h.add("node %d: create %s of %d bytes", w.node, path(i), step+1)
				sizes[i], err = step+1, os.WriteFile(w.dir+path(i), make([]byte, step+1), 0o644)
			case i == j:
				h.add("node %d: unlink %s", w.node, path(i))
				sizes[i], err = 0, unix.Unlink(w.dir+path(i))
			default:
				h.add("node %d: rename %s to %s", w.node, path(i), path(j))
				sizes[i], sizes[j], err = 0, sizes[i], unix.Rename(w.dir+path(i), w.dir+path(j))
			}
			other := w.otherNode()
			for k, size := range sizes {
				err = errors.Join(err, isAs(other+path(k), size, step%5 == 0))
			}
			if err != nil {
				return fmt.Errorf("\n%s\n%w", h.last(), err)
			}
		}
		return nil
	})
}

// isAs checks that a file has a size, or for 0 that it is absent.
func isAs(path string, size int, listedToo bool) error {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); int(st.Size) != size || errors.Is(err, fs.ErrNotExist) != (size == 0) {
		return fmt.Errorf("%s has %d bytes (%v), want %d", path, st.Size, err, size)
	}
	if !listedToo {
		return nil
	}
	cut := strings.LastIndexByte(path, '/')
	all, err := entriesAt(unix.AT_FDCWD, path[:cut])
	all = slices.DeleteFunc(all, func(e dirent) bool { return e.name != path[cut+1:] })
	if err != nil || len(all) != min(size, 1) {
		return fmt.Errorf("%s is listed %d times (%v), and has %d bytes", path, len(all), err, size)
	}
	return nil
}

// replacement: one worker replaces a file by rename, from each node in turn. The others always find it, whole, and
// never older than it was when they began.
func replacement(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(int) error) {
	version := func(n int) []byte { return bytes.Repeat(fmt.Appendf(nil, "%7d\n", n), 1+n*37%1000) }
	testkit.WriteFile(t, c.Dir(1)+"/etc/file", version(0), 0o644)
	var published atomic.Int64
	together(t, c, 2, seed, steps, between, func(w worker) error {
		for step := 0; w.id == 0 && step < steps; step++ {
			dir := c.Dir(1+step/3%c.Nodes()) + "/etc"
			err := errors.Join(w.between(step), os.WriteFile(dir+"/new", version(step+1), 0o644),
				os.Rename(dir+"/new", dir+"/file"))
			if err != nil {
				return err
			}
			published.Store(int64(step + 1))
		}
		for least := 0; least < steps && w.ctx.Err() == nil; time.Sleep(time.Duration(w.IntN(500)) * time.Microsecond) {
			least = int(published.Load())
			_, err := os.Stat(w.dir + "/etc/file")
			text, err2 := os.ReadFile(w.dir + "/etc/file")
			if err := errors.Join(err, err2); err != nil {
				return fmt.Errorf("after version %d: %w", least, err)
			}
			var n int
			fmt.Sscan(string(text), &n)
			if err := sameBytes(text, version(n), 0); err != nil || n < least {
				return fmt.Errorf("node %d reads version %d after %d: %v", w.node, n, least, err)
			}
		}
		return nil
	})
}

// sharedCounter: atomic instructions on mappings of one page. A step is over when the first worker has seen that
// another one has counted, so the page does go back and forth.
func sharedCounter(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(int) error) {
	// Workers that share a P never count if page faults are slow: Go preempts each between its fault and its store.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(max(runtime.GOMAXPROCS(0), c.Nodes()+1)))
	testkit.WriteFile(t, c.Dir(1)+"/counter", make([]byte, page), 0o644)
	var counted atomic.Uint64
	var done atomic.Bool
	together(t, c, 1, seed, steps, between, func(w worker) error {
		fd, err := unix.Open(w.dir+"/counter", unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		mapping, err := unix.Mmap(fd, 0, page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err != nil {
			return err
		}
		defer unix.Munmap(mapping)
		counter, last := (*atomic.Uint64)(unsafe.Pointer(&mapping[64])), uint64(0)
		for step := 0; !done.Load() && w.ctx.Err() == nil; time.Sleep(50 * time.Microsecond) {
			const burst = 2000
			before, least := last, counted.Load()+burst
			err := faulting(func() {
				for range burst / 2 {
					counter.Add(1)
					for last = counter.Load() + 1; !counter.CompareAndSwap(last-1, last); {
						last = counter.Load() + 1
					}
				}
			})
			if counted.Add(burst); err != nil || last < least {
				return fmt.Errorf("node %d has counted to %d, but all together to %d: %v", w.node, last, least, err)
			}
			if w.id == 0 && last != before+burst {
				if err := w.between(step); err != nil {
					return err
				}
				step++
				done.Store(step == steps)
			}
		}
		return nil
	})
	content, err := os.ReadFile(c.Export + "/counter")
	testkit.Must(t, err)
	if got := *(*uint64)(unsafe.Pointer(&content[64])); got != counted.Load() {
		t.Errorf("the counter is %d after %d increments", got, counted.Load())
	}
}

// appenders: each record of O_APPEND is there once and whole, and those of one writer in their order.
func appenders(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(int) error) {
	record := func(id, step int) string {
		return fmt.Sprintf("%d %d %s\n", id, step, strings.Repeat("x", []int{1, 90, 700, 9000}[(id+step*step/3)%4]))
	}
	together(t, c, 2, seed, steps, between, func(w worker) (err error) {
		var log *os.File
		for step := 0; step < steps && err == nil; step++ {
			if log == nil {
				if log, err = os.OpenFile(w.dir+"/log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644); err != nil {
					return err
				}
			}
			_, err = log.WriteString(record(w.id, step))
			if err = errors.Join(err, w.between(step)); err != nil || step == steps-1 || w.IntN(10) == 0 {
				err, log = errors.Join(err, log.Close()), nil
			}
		}
		return err
	})
	content, err := os.ReadFile(c.Dir(1) + "/log")
	testkit.Must(t, err)
	next := make([]int, 2*c.Nodes())
	for line := range strings.Lines(string(content)) {
		var id int
		if fmt.Sscan(line, &id); id >= len(next) || line != record(id, next[id]) {
			t.Fatalf("after %v records of each writer come %d bytes: %.40q", next, len(line), line)
		}
		next[id]++
	}
	if slices.Min(next) != steps || slices.Max(next) != steps {
		t.Errorf("%v records of each writer, want %d", next, steps)
	}
}
