package cfstest_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// onFullDisk runs a test on a sparse file of node 1 that has room for only its first page. In the asynchronous cases
// the node does not know yet that the disk is full.
func onFullDisk(t *testing.T, test func(t *testing.T, c *Cluster, f *os.File, free func())) {
	for name, mode := range map[string]struct{ writeBack, async bool }{
		"main": {}, "main async": {async: true}, "write-back": {writeBack: true}, "write-back async": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{IdleTime: time.Hour, Size: lossDiskSize})
			var f *os.File
			if mode.writeBack {
				f = twin(t, c, "/f")
			} else {
				f = keptOpen(t, c.Dir(1)+"/f", "", 0)
			}
			testkit.Must(t, errors.Join(f.Truncate(largeSize), writeAt(f, 0, "old"), f.Sync()))
			other := keptOpen(t, c.Dir(1)+"/other", "", 0)
			c.Do(Sync(1))
			free := fillTmpfs(t, c.Export)
			if !mode.async && errors.Join(writeAt(other, 0, "x"), other.Sync()) == nil {
				t.Fatal("a write to a full disk succeeded")
			}
			test(t, c, f, free)
		})
	}
}

// wantStored checks that an open file reads what the server has.
func wantStored(t *testing.T, c *Cluster, f *os.File) {
	t.Helper()
	got := make([]byte, 2*largeSize)
	count, err := f.ReadAt(got, 0)
	want, diskErr := os.ReadFile(c.Export + "/f")
	if testkit.Must(t, diskErr); !errors.Is(err, io.EOF) || !bytes.Equal(got[:count], want) {
		t.Errorf("%s reads %d bytes (%v) that differ from the server's %d", f.Name(), count, err, len(want))
	}
}

// Rejected stores are gone when their error is reported, and a later store does not bring them back.
func TestMsyncDropsRejectedStores(t *testing.T) {
	onFullDisk(t, func(t *testing.T, c *Cluster, f *os.File, free func()) {
		reader, mapping := openFile(t, f.Name(), os.O_RDONLY), mapFile(t, f, largeSize, readWrite)
		msync := func() error { return unix.Msync(mapping, unix.MS_SYNC) }
		// Unlike stat(2), close(2) does not wait for the server.
		first, second := openFile(t, f.Name(), os.O_RDWR), openFile(t, f.Name(), os.O_RDWR)
		closeBoth := func() error { return errors.Join(first.Close(), errorOf(f.Stat()), second.Close()) }
		for i, report := range []func() error{
			msync, f.Sync, closeBoth, func() error { return c.Syncfs(1) }, msync,
		} {
			copy(mapping[page-3:], "newbad")
			if report() == nil {
				t.Errorf("call %d reports no error", i)
			}
			if got, err := loadMapped(mapping[page-3:], 6); got != "new\x00\x00\x00" {
				t.Errorf("after call %d the mapping has %q: %v", i, got, err)
			}
			wantStored(t, c, reader)
		}
		free()
		copy(mapping[page+3:], "later")
		testkit.Must(t, msync())
		wantAt(t, c.Dir(2)+"/f", page-3, "new\x00\x00\x00later")
	})
}

// The writer has gone without asking for the error.
func TestRejectedStoresAfterClose(t *testing.T) {
	onFullDisk(t, func(t *testing.T, c *Cluster, f *os.File, _ func()) {
		reader, mapping := openFile(t, f.Name(), os.O_RDONLY), mapFile(t, f, largeSize, readWrite)
		testkit.Must(t, f.Close())
		copy(mapping[page:], "bad")
		testkit.Must(t, unix.Munmap(mapping))
		wantStored(t, c, openFile(t, c.Dir(2)+"/f", os.O_RDONLY))
		wantStored(t, c, reader)
		wantOneSyncError(t, reader)
	})
}

// A rejected write(2) leaves neither its data nor its size.
func TestRejectedGrowth(t *testing.T) {
	onFullDisk(t, func(t *testing.T, c *Cluster, f *os.File, _ func()) {
		if err := errors.Join(writeAt(f, largeSize-1, "bad"), f.Sync()); !errors.Is(err, unix.ENOSPC) {
			t.Errorf("write and fsync: %v, want ENOSPC", err)
		}
		wantStored(t, c, f)
		testkit.Must(t, isAs(f.Name(), largeSize, true))
	})
}

// Constant failures neither undo stores to another page nor starve other users of the file.
func TestMsyncKeepsAcceptedStores(t *testing.T) {
	onFullDisk(t, func(t *testing.T, c *Cluster, f *os.File, _ func()) {
		mapping, done := mapFile(t, f, largeSize, readWrite), make(chan struct{})
		var storer errgroup.Group
		storer.Go(func() error {
			for want := byte(1); ; want++ {
				select {
				case <-done:
					return nil
				default:
				}
				mapping[page]++
				if mapping[8]++; mapping[8] != want {
					return errors.New("a store was lost")
				}
			}
		})
		var err error
		for i := 0; i < 20 && err == nil; i++ {
			if err = unix.Msync(mapping, unix.MS_SYNC); err == nil || errors.Is(err, unix.ENOSPC) {
				_, err = os.ReadFile(c.Dir(2) + "/f")
			}
			c.Alive()
		}
		close(done)
		testkit.Must(t, errors.Join(err, storer.Wait()))
	})
}

// A program that stores to many pages does not get them back, one by one, while they are slowly written for a
// revocation.
func TestSlowRevocationEnds(t *testing.T) {
	c := Start(t, Options{Size: lossDiskSize, Delay: 3 * time.Millisecond})
	f, other := twin(t, c, "/f"), keptOpen(t, c.Dir(1)+"/other", "", 0)
	testkit.Must(t, errors.Join(writeAt(f, 0, string(make([]byte, largeSize))), f.Sync()))
	fillTmpfs(t, c.Export)
	if errors.Join(writeAt(other, 0, "x"), other.Sync()) == nil { // from now on, each page waits for the server
		t.Fatal("a write to a full disk succeeded")
	}
	const pages = 4
	mapping := mapFile(t, f, largeSize, readWrite)
	var done atomic.Bool
	var stores atomic.Int64
	var storer sync.WaitGroup
	storer.Go(func() {
		for !done.Load() {
			mapping[stores.Add(1)%pages*page]++
		}
	})
	defer storer.Wait()
	defer done.Store(true)
	for range 5 {
		last := stores.Load()
		testkit.Eventually(t, "all pages are dirty", func() bool { return stores.Load() > last+pages })
		before := c.Status(1).BytesWritten
		testkit.Must(t, errorOf(os.Stat(c.Dir(2)+"/f")))
		if writes := (c.Status(1).BytesWritten - before) / page / pages; writes > 40 {
			t.Fatalf("one stat on another node wrote each page %d times", writes)
		}
		c.Alive()
	}
}
