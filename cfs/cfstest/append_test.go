package cfstest_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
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

func TestSplitAppends(t *testing.T) { onEach(t, splitAppends, 40, "ext4") }

// splitAppends checks that appends stay whole although the kernel splits them, with O_APPEND and with RWF_APPEND.
func splitAppends(t *testing.T, c *Cluster, seed uint64, steps int, between func(int) error) {
	const pieces = 600
	testkit.WriteFile(t, c.Dir(1)+"/log", "", 0o644)
	together(t, c, 2, seed, steps, between, func(w worker) error {
		openFlags, callFlags := os.O_APPEND, 0
		if w.id%2 == 0 {
			openFlags, callFlags = 0, unix.RWF_APPEND
		}
		f, err := os.OpenFile(w.dir+"/log", os.O_WRONLY|openFlags, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		for step := 0; step < steps && err == nil; step++ {
			piece := []byte{'a' + byte(w.id)}
			if step == steps/2 {
				piece = bytes.Repeat(piece, page)
			}
			var n int
			n, err = unix.Pwritev2(int(f.Fd()), append(slices.Repeat([][]byte{piece}, pieces), []byte("\n")), 0, callFlags)
			if err == nil && n != pieces*len(piece)+1 {
				err = fmt.Errorf("short write of %d bytes", n)
			}
			err = errors.Join(err, w.between(step))
		}
		return err
	})
	content, err := os.ReadFile(c.Dir(1) + "/log")
	testkit.Must(t, err)
	for line := range bytes.Lines(content) {
		if n := len(line) - 1; n != pieces && n != pieces*page || bytes.Count(line, line[:1]) != n {
			t.Fatalf("a record of %d bytes is torn", n)
		}
	}
	if got, want := bytes.Count(content, []byte("\n")), 2*c.Nodes()*steps; got != want {
		t.Errorf("%d records, want %d", got, want)
	}
}

// When nodes append in turn, the offset after each append is the end of its record.
func TestAppendOffset(t *testing.T) {
	c := Start(t, Options{})
	files := []*os.File{keptOpen(t, c.Dir(1)+"/f", "", os.O_APPEND), keptOpen(t, c.Dir(2)+"/f", "", os.O_APPEND)}
	for i := range 20 {
		testkit.Must(t, errorOf(files[i%2].WriteString("abc")))
		if at, err := files[i%2].Seek(0, io.SeekCurrent); int(at) != 3*i+3 {
			t.Fatalf("offset %d after append %d: %v", at, i, err)
		}
	}
}

// The flags of pwritev2(2) override those of the open file, also after another node has truncated it.
func TestAppendFlags(t *testing.T) {
	c := Start(t, Options{})
	plain, appending := keptOpen(t, c.Dir(1)+"/f", "AAAAAA", 0), openFile(t, c.Dir(1)+"/f", os.O_WRONLY|os.O_APPEND)
	mapping := mapFile(t, plain, page, unix.PROT_READ)
	testkit.Must(t, os.Truncate(c.Dir(2)+"/f", 2))
	for _, text := range []string{"B", "C"} {
		testkit.Must(t, errorOf(unix.Pwritev2(int(plain.Fd()), [][]byte{[]byte(text)}, 0, unix.RWF_APPEND)))
	}
	testkit.Must(t, errorOf(unix.Pwritev2(int(appending.Fd()), [][]byte{[]byte("x")}, 0, unix.RWF_NOAPPEND)))
	if got, err := loadMapped(mapping, 5); got != "xABC\x00" {
		t.Errorf("the mapping has %q: %v", got, err)
	}
	wantContent(t, c.Dir(1)+"/f", "xABC")
	wantContent(t, c.Dir(2)+"/f", "xABC")
}

// Two nodes that each write to a twin from a mapping of the other's twin make progress and lose nothing.
func TestCrossedWrites(t *testing.T) {
	const steps = 30
	c := Start(t, Options{})
	files := []*os.File{twin(t, c, "/0"), nil}
	testkit.WriteFile(t, c.Dir(2)+"/1", make([]byte, largeSize), 0o644)
	files[1] = openFile(t, c.Dir(2)+"/1", os.O_RDWR)
	var sources [2][]byte
	for i, f := range files { // the first half is constant, the second half is written
		testkit.Must(t, errorOf(f.WriteAt(stamp(make([]byte, largeSize/2), i), 0)))
		sources[i] = mapFile(t, openFile(t, fmt.Sprint(c.Dir(1+i), "/", 1-i), os.O_RDONLY), largeSize/2, unix.PROT_READ)
	}
	together(t, c, 1, 1, steps, undisturbed, func(w worker) (err error) {
		want := stamp(make([]byte, largeSize/2), 1-w.id)
		for step := 0; step < steps && err == nil; step++ {
			_, err = unix.Pwrite(int(files[w.id].Fd()), sources[w.id][step:], largeSize/2)
			got, readErr := os.ReadFile(fmt.Sprint(w.otherNode(), "/", w.id))
			if err = errors.Join(err, readErr, w.between(step)); err == nil {
				err = sameBytes(got[largeSize/2:largeSize-step], want[step:], largeSize/2)
			}
		}
		return err
	})
}

// An append that stalls halfway keeps other nodes waiting, however long that takes.
func TestStalledAppend(t *testing.T) {
	const stall = 1500 * time.Millisecond
	c, slow := Start(t, Options{}), Start(t, Options{})
	keptOpen(t, c.Dir(1)+"/plain", string(make([]byte, largeSize)), 0)
	twin(t, c, "/twin")
	for _, name := range []string{"/plain", "/twin"} {
		testkit.WriteFile(t, slow.Dir(2)+name, "b", 0o644) // node 1 has to fetch it
		source := mapFile(t, openFile(t, slow.Dir(1)+name, os.O_RDONLY), 1, unix.PROT_READ)
		first := openFile(t, c.Dir(1)+name, os.O_WRONLY|os.O_APPEND)
		second := openFile(t, c.Dir(2)+name, os.O_WRONLY|os.O_APPEND)
		slow.Do(Silence(1))
		var writers errgroup.Group
		writers.Go(func() error { return errorOf(unix.Writev(int(first.Fd()), [][]byte{make([]byte, 2<<20), source})) })
		testkit.Eventually(t, "the append stalls", func() bool { return slow.Status(1).Waiting > 0 })
		writers.Go(func() error { return errorOf(second.WriteString("c")) })
		testkit.Eventually(t, "node 2 waits", func() bool { return c.Status(2).Waiting > stall })
		slow.Do(Mend(1))
		testkit.Must(t, writers.Wait())
		wantAt(t, c.Dir(2)+name, largeSize+2<<20, "bc")
	}
	if log := c.Log(1); strings.Contains(log, "/proc/TID/stack") {
		t.Errorf("this kernel fails the probe:\n%s", log)
	}
}

// Overwrites of two nodes do not interleave although the kernel splits them.
func TestSplitOverwrites(t *testing.T) {
	const pieces = 1000
	c := Start(t, Options{})
	files := []*os.File{keptOpen(t, c.Dir(1)+"/f", strings.Repeat("0", pieces), 0), openFile(t, c.Dir(2)+"/f", os.O_WRONLY)}
	for range 200 {
		var writers errgroup.Group
		for i, f := range files {
			writers.Go(func() error {
				return errorOf(unix.Pwritev(int(f.Fd()), slices.Repeat([][]byte{{'a' + byte(i)}}, pieces), 0))
			})
		}
		testkit.Must(t, writers.Wait())
		if got, err := os.ReadFile(c.Dir(1) + "/f"); err != nil || bytes.Count(got, got[:1]) != pieces {
			t.Fatalf("the file has %q: %v", slices.Compact(got), err)
		}
	}
}

// Two appends that each need a page of the other's file would wait for each other. One of them ends short instead.
func TestCrossedAppends(t *testing.T) {
	c, slow := Start(t, Options{}), Start(t, Options{})
	testkit.WriteFile(t, slow.Export+"/f", "s", 0o644)
	var files [2]*os.File
	var buffers [2][][]byte
	for i := range files {
		testkit.WriteFile(t, fmt.Sprint(c.Dir(1), "/", i), "x", 0o644)
	}
	for i := range files {
		mapped := func(path string) []byte { return mapFile(t, openFile(t, path, os.O_RDONLY), 1, unix.PROT_READ) }
		files[i] = openFile(t, fmt.Sprint(c.Dir(1+i), "/", i), os.O_WRONLY|os.O_APPEND)
		buffers[i] = [][]byte{make([]byte, 2<<20), mapped(slow.Dir(1+i) + "/f"), mapped(fmt.Sprint(c.Dir(1+i), "/", 1-i))}
	}
	var writers errgroup.Group
	var counts [2]int
	for i, f := range files {
		slow.Do(Silence(1 + i))
		writers.Go(func() (err error) {
			counts[i], err = unix.Writev(int(f.Fd()), buffers[i])
			return err
		})
		testkit.Eventually(t, "the append stalls", func() bool { return slow.Status(1+i).Waiting > 0 })
	}
	slow.Do(Mend(1), Mend(2))
	testkit.Must(t, writers.Wait())
	if min(counts[0], counts[1]) != 2<<20+1 {
		t.Errorf("the appends wrote %v bytes; want one to lack its last byte", counts)
	}
	for i, count := range counts {
		wantContent(t, fmt.Sprint(c.Dir(2-i), "/", i), ("x" + string(buffers[i][0]) + "sx")[:1+count])
	}
}
