package cfstest_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// openFile opens a file until the end of the test.
func openFile(t *testing.T, path string, flags int) *os.File {
	t.Helper()
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o644)
	testkit.Must(t, err)
	f := os.NewFile(uintptr(fd), path)
	t.Cleanup(func() { f.Close() })
	return f
}

// mapFile maps a file with MAP_SHARED until the end of the test.
func mapFile(t *testing.T, f *os.File, size, prot int) []byte {
	t.Helper()
	mapping, err := unix.Mmap(int(f.Fd()), 0, size, prot, unix.MAP_SHARED)
	testkit.Must(t, err)
	t.Cleanup(func() { unix.Munmap(mapping) })
	return mapping
}

// loadMapped returns the first bytes of a mapping, or EFAULT for SIGBUS. The kernel does the copy: a goroutine that waits in
// a page fault would stop the garbage collector.
func loadMapped(mapping []byte, size int) (string, error) {
	fd, err := unix.MemfdCreate("copy", unix.MFD_CLOEXEC)
	if err != nil {
		return "", err
	}
	defer unix.Close(fd)
	got := make([]byte, size)
	err = errors.Join(errorOf(unix.Write(fd, mapping[:size])), errorOf(unix.Pread(fd, got, 0)))
	return string(got), err
}

// Page faults, sendfile(2) and copy_file_range(2) do not ask for the size, and still see growth on another node.
func TestGrownFile(t *testing.T) {
	const grown = largeSize + 2*page
	c := Start(t, Options{FS: "ext4"})
	out := int(openFile(t, c.Dir(1)+"/out", os.O_WRONLY|os.O_CREATE).Fd())
	growers := map[string]func(*os.File) error{
		"write":     func(f *os.File) error { return writeAt(f, grown-1, "x") },
		"truncate":  func(f *os.File) error { return f.Truncate(grown) },
		"fallocate": func(f *os.File) error { return unix.Fallocate(int(f.Fd()), 0, 0, grown) },
	}
	readers := map[string]func(f *os.File, at int64) (int, error){
		"sendfile": func(f *os.File, at int64) (int, error) { return unix.Sendfile(out, int(f.Fd()), &at, 1) },
		"copy":     func(f *os.File, at int64) (int, error) { return unix.CopyFileRange(int(f.Fd()), &at, out, nil, 1, 0) },
		"fault": func(f *os.File, at int64) (int, error) {
			return 1, errorOf(loadMapped(mapFile(t, f, grown, unix.PROT_READ)[at:], 1))
		},
	}
	for how, grow := range growers {
		for use, read := range readers {
			for _, twinOf := range []string{"nobody", "reader", "writer"} {
				name := "/" + how + "-" + use + "-" + twinOf
				testkit.WriteFile(t, c.Dir(1)+name, make([]byte, largeSize), 0o644)
				switch twinOf {
				case "reader":
					passed(t, c, name, os.O_RDWR)
				case "writer":
					openFile(t, c.Dir(2)+name, os.O_RDWR)
				}
				f := openFile(t, c.Dir(1)+name, os.O_RDONLY)
				testkit.Must(t, grow(openFile(t, c.Dir(2)+name, os.O_RDWR)))
				if n, err := read(f, grown-1); n != 1 || err != nil {
					t.Errorf("%s: read %d bytes: %v", name, n, err)
				}
			}
		}
	}
}

// A write that extends a file waits for a node that has it open, until that node returns or is evicted.
func TestGrowthWaitsForReaders(t *testing.T) {
	c := Start(t, Options{})
	w := keptOpen(t, c.Dir(1)+"/f", "", 0)
	mapping := mapFile(t, openFile(t, c.Dir(2)+"/f", os.O_RDONLY), 8*page, unix.PROT_READ)
	for i, repair := range [][]Step{{Cut(2), Mend(2)}, {Kill(2), Cut(2), Mend(2), Run(2)},
		{Kill(Server), Run(Server), Cut(2), Mend(2)}, {Kill(1), Run(1), Mend(2)}, {Evict(2), Cut(2), Mend(2)}} {
		testkit.Must(t, writeAt(w, 0, "x")) // node 1 holds the token
		c.Do(Silence(2))
		var writer errgroup.Group
		writer.Go(func() error { return writeAt(w, (i+1)*page, "y") })
		testkit.Eventually(t, "the write waits", func() bool { return c.Status(1).Waiting > 20*time.Millisecond })
		c.Do(repair...)
		testkit.Must(t, writer.Wait())
		if repair[0] == Evict(2) {
			continue
		}
		if got, err := loadMapped(mapping[(i+1)*page:], 1); got != "y" {
			t.Errorf("after %v the mapping has %q: %v", repair, got, err)
		}
	}
}

func TestNoZeros(t *testing.T) { onEach(t, noZeros, 250, "ext4") }

// noZeros checks that readers on all nodes never see the padding of a page while a file grows and shrinks.
func noZeros(t *testing.T, c *Cluster, seed uint64, steps int, between func(int) error) {
	testkit.WriteFile(t, c.Dir(1)+"/f", "x", 0o644)
	var done atomic.Bool
	together(t, c, 2, seed, steps, between, func(w worker) error {
		if w.id == 0 {
			defer done.Store(true)
			return w.resize(steps)
		}
		f, err := os.Open(w.dir + "/f")
		if err != nil {
			return err
		}
		defer f.Close()
		for buf := make([]byte, 1<<17); !done.Load() && err == nil; {
			var n int
			if n, err = unix.Pread(int(f.Fd()), buf, 0); err == nil && bytes.IndexByte(buf[:n], 0) >= 0 {
				return fmt.Errorf("node %d reads a zero at %d of %d", w.node, bytes.IndexByte(buf, 0), n)
			}
			if w.IntN(8) == 0 {
				err = errors.Join(err, errorOf(f.Stat()))
				time.Sleep(time.Duration(w.IntN(200)) * time.Microsecond) // varies the interleaving
			}
		}
		return err
	})
}

// resize appends to the file of noZeros and truncates it, from any node.
func (w worker) resize(steps int) error {
	for step := range steps {
		flags := oneOf(w.Rand, os.O_APPEND, os.O_APPEND, os.O_APPEND, os.O_TRUNC)
		f, err := os.OpenFile(oneOf(w.Rand, w.dir, w.dir, w.otherNode())+"/f", os.O_WRONLY|flags, 0)
		if err != nil {
			return err
		}
		_, err = io.WriteString(f, strings.Repeat("x", oneOf(w.Rand, 10, 10, 700, 20000)))
		if err := errors.Join(err, f.Close(), w.between(step)); err != nil {
			return err
		}
	}
	return nil
}

// Rotation by copytruncate: a node appends to a log and reads it while another node truncates it.
func TestNoZerosAfterTruncation(t *testing.T) {
	t.Run("within a page", func(t *testing.T) { truncateLog(t, 100) })
	t.Run("across pages", func(t *testing.T) { truncateLog(t, 2*page+1) })
}

func truncateLog(t *testing.T, record int) {
	c := Start(t, Options{})
	log := openFile(t, c.Dir(1)+"/log", os.O_CREATE|os.O_WRONLY|os.O_APPEND)
	far := openFile(t, c.Dir(2)+"/log", os.O_WRONLY)
	var done atomic.Bool
	var refused atomic.Int32
	var readers errgroup.Group
	for _, size := range []int{2 * record, 40 * record} { // a read below the kernel's size does not ask for attributes
		f := openFile(t, c.Dir(1)+"/log", os.O_RDONLY)
		readers.Go(func() error {
			defer done.Store(true)
			for buf := make([]byte, size); !done.Load(); {
				n, err := unix.Pread(int(f.Fd()), buf, 0)
				if errors.Is(err, unix.EIO) && record < page { // see docs/cfs.md
					refused.Add(1)
				} else if err != nil || bytes.IndexByte(buf[:n], 0) >= 0 {
					return fmt.Errorf("a zero at %d of %d: %v", bytes.IndexByte(buf, 0), n, err)
				}
			}
			return nil
		})
	}
	readers.Go(func() (err error) {
		for !done.Load() && err == nil {
			_, err = log.WriteString(strings.Repeat("x", record))
		}
		return err
	})
	var err error
	for step := 0; step < 120 && err == nil && !done.Load(); step++ {
		c.Alive()
		err = far.Truncate(0)
		time.Sleep(time.Duration(step%8) * time.Millisecond) // varies the length of the log
	}
	done.Store(true)
	testkit.Must(t, errors.Join(err, readers.Wait()))
	t.Logf("%d reads failed", refused.Load())
}

// A write waits for the server if it could fail: on a nearly full disk, or at a large offset as here. Reads of the
// same node that begin during that wait must not return zeros in its place.
func TestNoZerosDuringSynchronousAppend(t *testing.T) {
	const start, record, rounds = 1 << 34, 8, 250
	c := Start(t, Options{})
	near := openFile(t, c.Dir(1)+"/log", os.O_CREATE|os.O_WRONLY|os.O_APPEND)
	testkit.Must(t, near.Truncate(start))
	far := openFile(t, c.Dir(2)+"/log", os.O_WRONLY|os.O_APPEND)
	readers := []*os.File{openFile(t, near.Name(), os.O_RDONLY), openFile(t, near.Name(), os.O_RDONLY),
		openFile(t, near.Name(), os.O_RDONLY|unix.O_DIRECT)}
	for round := range rounds {
		c.Alive()
		testkit.Must(t, errorOf(far.WriteString(strings.Repeat("f", record)))) // takes the pages from node 1
		var all errgroup.Group
		var done atomic.Bool
		all.Go(func() error {
			defer done.Store(true)
			return errorOf(near.WriteString(strings.Repeat("n", record)))
		})
		for _, f := range readers {
			all.Go(func() error {
				for buf := make([]byte, page); !done.Load(); {
					if n, err := unix.Pread(int(f.Fd()), buf, start); err != nil || bytes.IndexByte(buf[:n], 0) >= 0 {
						return fmt.Errorf("round %d: a zero at %d of %d: %v", round, bytes.IndexByte(buf, 0), n, err)
					}
				}
				return nil
			})
		}
		testkit.Must(t, all.Wait())
	}
}
