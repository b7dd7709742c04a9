package cfstest_test

import (
	"bytes"
	"encoding/binary"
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
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// largeSize is that of a file which is worth a twin in the second mount.
const largeSize = 32 * page

// passed opens a file on node 1, and checks that it passes through.
func passed(t *testing.T, c *Cluster, name string, flags int) *os.File {
	t.Helper()
	before := c.Status(1).Passed
	f, err := os.OpenFile(c.Dir(1)+name, flags, 0)
	testkit.Must(t, err)
	t.Cleanup(func() { f.Close() })
	if c.Status(1).Passed == before {
		if strings.Contains(c.Log(1), "passthrough is disabled") {
			t.Skip("skipped: passthrough needs Linux 6.12")
		}
		t.Fatalf("%s does not pass through", name)
	}
	return f
}

// twin makes a large file of zeros, and opens it on node 1 in the second mount.
func twin(t *testing.T, c *Cluster, name string) *os.File {
	t.Helper()
	f, err := os.OpenFile(c.Dir(1)+name, os.O_WRONLY|os.O_CREATE, 0o666)
	testkit.Must(t, err)
	testkit.Must(t, errors.Join(f.Truncate(largeSize), f.Sync(), f.Close()))
	return passed(t, c, name, os.O_RDWR)
}

// wantAt checks some bytes of a file.
func wantAt(t *testing.T, path string, offset int, want string) {
	t.Helper()
	content, err := os.ReadFile(path)
	testkit.Must(t, err)
	if got := content[min(offset, len(content)):min(offset+len(want), len(content))]; string(got) != want {
		t.Errorf("%s has %q at %d, want %q", path, got, offset, want)
	}
}

func writeAt(f *os.File, offset int, text string) error {
	return errorOf(f.WriteAt([]byte(text), int64(offset)))
}

// The kernel reads and writes a twin by itself, and another node sees all of it at once.
func TestTwinNeedsNoRequests(t *testing.T) {
	const calls = 5000
	c := Start(t, Options{})
	f, before := twin(t, c, "/f"), c.Status(1).Requests
	for i := range calls / 2 {
		testkit.Must(t, errors.Join(writeAt(f, i, "x"), errorOf(f.ReadAt([]byte{0}, int64(i)))))
	}
	if took := c.Status(1).Requests - before; took > calls/10 {
		t.Errorf("%d requests for %d system calls", took, calls)
	}
	wantAt(t, c.Dir(2)+"/f", 0, strings.Repeat("x", calls/2)+"\x00")
}

// The kernel releases a file that has passed through while it is still mapped.
func TestTwinOutlastsItsDescriptor(t *testing.T) {
	c := Start(t, Options{})
	f := twin(t, c, "/f")
	mapping, err := unix.Mmap(int(f.Fd()), 0, page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	testkit.Must(t, errors.Join(err, f.Close()))
	copy(mapping, "one")
	wantAt(t, c.Dir(2)+"/f", 0, "one")
	testkit.Must(t, writeAt(keptOpen(t, c.Dir(2)+"/f", "", 0), 0, "two"))
	if got := string(mapping[:3]); got != "two" {
		t.Errorf("the mapping has %q", got)
	}
	copy(mapping, "new")
	wantAt(t, c.Dir(1)+"/f", 0, "new")
	copy(mapping, "end")
	testkit.Must(t, unix.Munmap(mapping))
	testkit.Eventually(t, "the twin is gone", func() bool {
		before := c.Status(1).Passed
		wantAt(t, c.Dir(1)+"/f", 0, "end")
		return c.Status(1).Passed == before
	})
}

// A lock of an open file ends with its last mapping, or else at once with its close.
func TestTwinKeepsItsLock(t *testing.T) {
	t.Run("flock", func(t *testing.T) { twinKeepsLock(t, unix.Flock) })
	t.Run("F_OFD_SETLK", func(t *testing.T) {
		twinKeepsLock(t, func(fd, how int) error {
			kind := map[int]int16{unix.LOCK_EX: unix.F_WRLCK, unix.LOCK_EX | unix.LOCK_NB: unix.F_RDLCK,
				unix.LOCK_UN: unix.F_UNLCK}[how]
			return unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind})
		})
	})
}

func twinKeepsLock(t *testing.T, lock func(fd, how int) error) {
	c := Start(t, Options{})
	locked := func(node int) bool {
		f, err := os.Open(c.Dir(node) + "/f")
		testkit.Must(t, err)
		defer f.Close()
		if err = lock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
			testkit.Must(t, lock(int(f.Fd()), unix.LOCK_UN))
		}
		return errors.Is(err, unix.EWOULDBLOCK)
	}
	twin(t, c, "/f")
	for range 100 {
		f := keptOpen(t, c.Dir(1)+"/f", "", 0)
		if testkit.Must(t, errors.Join(lock(int(f.Fd()), unix.LOCK_EX), f.Close())); locked(1) {
			t.Fatal("the lock outlasts the close")
		}
	}
	f := passed(t, c, "/f", os.O_RDWR)
	mapping, err := unix.Mmap(int(f.Fd()), 0, page, unix.PROT_READ, unix.MAP_SHARED)
	testkit.Must(t, errors.Join(err, lock(int(f.Fd()), unix.LOCK_EX)))
	c.Do(Kill(1), Run(1))
	if testkit.Must(t, f.Close()); !locked(1) || !locked(2) {
		t.Error("the lock has ended while the file is mapped")
	}
	if testkit.Must(t, unix.Munmap(mapping)); locked(1) {
		t.Error("the lock outlasts the mapping")
	}
}

// What only the kernel has outlasts the client, and is written back unasked.
func TestTwinOutlastsItsClient(t *testing.T) {
	c := Start(t, Options{})
	f := twin(t, c, "/f")
	testkit.Must(t, writeAt(f, largeSize, "longer"))
	c.Do(Kill(1), Run(1))
	testkit.Must(t, writeAt(f, 0, "after"))
	testkit.Eventually(t, "the server has it", func() bool {
		content, _ := os.ReadFile(c.Export + "/f")
		return bytes.HasPrefix(content, []byte("after"))
	})
	wantAt(t, c.Dir(2)+"/f", largeSize, "longer")
}

// The pages of a node that was evicted do not overwrite what others have written since.
func TestTwinOfAnEvictedNode(t *testing.T) {
	c := Start(t, Options{})
	f := twin(t, c, "/f")
	testkit.Must(t, errors.Join(writeAt(f, 0, "sync"), f.Sync()))
	c.Do(Silence(1))
	testkit.Must(t, writeAt(f, 0, "lost"))
	c.Do(Evict(1))
	testkit.WriteFile(t, c.Dir(2)+"/f", "new", 0o644)
	c.Do(Mend(1))
	awaitEviction(t, c)
	if err := f.Sync(); !errors.Is(err, unix.EIO) {
		t.Errorf("fsync: %v, want EIO", err)
	}
	f.Close()
	testkit.Eventually(t, "the file is released", func() bool { return errorOf(os.ReadFile(f.Name())) == nil })
	wantContent(t, c.Dir(1)+"/f", "new")
	wantContent(t, c.Dir(2)+"/f", "new")
}

// Near the end of the disk each write waits for the server, and gets its error.
func TestTwinOnAFullDisk(t *testing.T) {
	c := Start(t, Options{FS: "ext4", Size: 64 << 20})
	f := twin(t, c, "/f")
	_, err := f.WriteAt(make([]byte, page), 0)
	testkit.Must(t, errors.Join(err, f.Sync())) // which leaves the kernel free to write
	filler, block := keptOpen(t, c.Dir(1)+"/filler", "", 0), make([]byte, 256<<10)
	for err == nil {
		_, err = filler.Write(block)
	}
	size := largeSize
	for err = nil; err == nil; {
		if err = writeAt(f, size, string(block[:page])); err == nil {
			size += page
		}
	}
	if !errors.Is(err, unix.ENOSPC) {
		t.Errorf("write: %v, want ENOSPC", err)
	}
	testkit.Must(t, errors.Join(f.Sync(), isAs(c.Dir(2)+"/f", size, false)))
}

// A user's write takes set-user-ID from a twin, and root's does not.
func TestTwinLosesSetID(t *testing.T) {
	c := Start(t, Options{})
	f := twin(t, c, "/f")
	testkit.Must(t, errors.Join(writeAt(f, 0, "open"), unix.Chmod(f.Name(), 0o4777)))
	for _, writer := range [][2]uint32{{0, 0o4777}, {1001, 0o777}} {
		testkit.Must(t, sys.As(sys.Credentials{UID: writer[0], GID: writer[0]}, func() error { return writeAt(f, 0, "x") }))
		var st unix.Stat_t
		if testkit.Must(t, unix.Stat(c.Dir(2)+"/f", &st)); st.Mode&0o7777 != writer[1] {
			t.Errorf("the mode is %o after a write of user %d", st.Mode, writer[0])
		}
	}
}

// Only a write takes the capabilities of a twin, and no revoke does.
func TestTwinKeepsCapabilities(t *testing.T) {
	const name = "security.capability"
	c := Start(t, Options{})
	f := twin(t, c, "/f")
	netRaw := []byte{3: 2, 5: 0x20, 19: 0} // struct vfs_cap_data, revision 2
	testkit.Must(t, errors.Join(writeAt(f, 0, "before"), unix.Setxattr(f.Name(), name, netRaw, 0)))
	for _, want := range []error{nil, unix.ENODATA} {
		if _, err := unix.Getxattr(c.Dir(2)+"/f", name, nil); !errors.Is(err, want) {
			t.Errorf("getxattr: %v, want %v", err, want)
		}
		testkit.Must(t, writeAt(f, 0, "after"))
	}
}

// A splice(2) that waits for its pipe has the lock of the file. That does not keep other nodes from it.
func TestTwinWhileSplicing(t *testing.T) {
	c := Start(t, Options{})
	f := twin(t, c, "/f")
	testkit.Must(t, writeAt(f, 0, "before"))
	var pipe [2]int
	testkit.Must(t, unix.Pipe2(pipe[:], unix.O_CLOEXEC))
	defer unix.Close(pipe[0])
	defer unix.Close(pipe[1])
	var splicing errgroup.Group
	thread := make(chan int)
	splicing.Go(func() error {
		return sys.OnThread(func() error {
			thread <- unix.Gettid()
			at := int64(largeSize)
			return errorOf(unix.Splice(pipe[0], nil, int(f.Fd()), &at, 100, 0))
		})
	})
	stack := fmt.Sprintf("/proc/self/task/%d/stack", <-thread)
	testkit.Eventually(t, "it waits for the pipe", func() bool {
		text, _ := os.ReadFile(stack)
		return bytes.Contains(text, []byte("pipe_wait_readable"))
	})
	wantAt(t, c.Dir(2)+"/f", 0, "before")
	testkit.WriteFile(t, c.Dir(2)+"/f", "short", 0o644)
	testkit.Must(t, errors.Join(errorOf(unix.Write(pipe[1], []byte("after"))), splicing.Wait()))
	wantContent(t, c.Dir(2)+"/f", "short"+string(make([]byte, largeSize-5))+"after")
}

// Events of a twin reach other nodes while it is open, and those of other nodes reach its own.
func TestEventsOfTwins(t *testing.T) {
	c := Start(t, Options{})
	f := twin(t, c, "/f")
	wantAt(t, c.Dir(2)+"/f", 0, "\x00")
	for _, node := range []int{2, 1} {
		w, want := watch(t, c.Dir(node), "."), unix.IN_CLOSE_WRITE
		if node == 2 {
			want = unix.IN_MODIFY
			testkit.Must(t, writeAt(f, 0, "one"))
			testkit.Eventually(t, "it is written back", func() bool {
				content, _ := os.ReadFile(c.Export + "/f")
				return bytes.HasPrefix(content, []byte("one"))
			})
		} else {
			testkit.Must(t, keptOpen(t, c.Dir(2)+"/f", "", 0).Close())
		}
		done := fmt.Sprint("done", node)
		testkit.Must(t, os.Mkdir(c.Dir(3-node)+"/"+done, 0o755))
		if events := w.until(done); !slices.Contains(events, fmt.Sprintf("./f %#x 0", want)) {
			t.Errorf("node %d has got %q, want %#x", node, events, want)
		}
	}
}

// The server's node reads a large file that nobody may write from the disk. Until it is closed, nobody does write.
func TestFromTheDisk(t *testing.T) {
	c := Start(t, Options{FS: "ext4", Beside: true})
	content := stamp(make([]byte, 1<<20), 1)
	testkit.WriteFile(t, c.Dir(2)+"/f", content, 0o444)
	f := passed(t, c, "/f", os.O_RDONLY)
	c.Do(Kill(1), Run(1))
	for _, node := range []int{1, 2} {
		wantContent(t, c.Dir(node)+"/f", string(content))
	}
	if read := c.Status(1).BytesRead; read != 0 {
		t.Errorf("%d bytes have come from the server", read)
	}
	var refusals errgroup.Group
	for _, node := range []int{1, 2} {
		refusals.Go(func() error {
			if err := os.WriteFile(c.Dir(node)+"/f", nil, 0); !errors.Is(err, unix.ETXTBSY) {
				return fmt.Errorf("node %d opens it to write: %v, want ETXTBSY", node, err)
			}
			return nil
		})
	}
	testkit.Must(t, errors.Join(refusals.Wait(), f.Close()))
	testkit.Eventually(t, "it can be written", func() bool { return os.WriteFile(c.Dir(2)+"/f", []byte("new"), 0) == nil })
	wantContent(t, c.Dir(1)+"/f", "new")
}

func TestInPlace(t *testing.T) { onEach(t, inPlace, 20, "ext4") }

// inPlace: all write their own words in the same pages of two files, of which node 1 has twins, and look at each from
// another node. To one they append, and the other they make longer and shorter.
func inPlace(t *testing.T, c *Cluster, seed uint64, steps int, between func(int) error) {
	twin(t, c, "/log")
	twin(t, c, "/table")
	together(t, c, 2, seed, steps, between, func(w worker) (err error) {
		var files []*os.File
		for i, path := range []string{w.dir + "/log", w.dir + "/table", w.otherNode() + "/table"} {
			f, err := os.OpenFile(path, []int{os.O_WRONLY | os.O_APPEND, os.O_RDWR, os.O_RDONLY}[i], 0)
			if err != nil {
				return err
			}
			defer f.Close()
			files = append(files, f)
		}
		var words [4]uint64
		for step := 0; step < steps && err == nil; step++ {
			err = errors.Join(w.between(step), errorOf(fmt.Fprintf(files[0], "%d %d\n", w.id, step)),
				w.changeWords(files[1], files[2], &words))
			time.Sleep(time.Duration(w.IntN(2)*w.IntN(2000)) * time.Microsecond) // or node 1 is seldom alone
		}
		return err
	})
	content, err := os.ReadFile(c.Dir(2) + "/log")
	testkit.Must(t, err)
	next := make([]int, 2*c.Nodes())
	for line := range strings.Lines(string(content[largeSize:])) {
		var id int
		if fmt.Sscan(line, &id); id >= len(next) || line != fmt.Sprintf("%d %d\n", id, next[id]) {
			t.Fatalf("after %v records of each writer comes %.40q", next, line)
		}
		next[id]++
	}
	if slices.Min(next) != steps {
		t.Errorf("%v records of each writer, want %d", next, steps)
	}
}

// changeWords counts some of a worker's words up, and checks all of them.
func (w worker) changeWords(own, other *os.File, words *[4]uint64) error {
	at := func(i int) int64 { return int64(i*5*page + 8*w.id) }
	for range 1 + w.IntN(100/w.node/w.node/w.node) {
		i := w.IntN(len(words))
		words[i]++
		if _, err := own.WriteAt(binary.BigEndian.AppendUint64(nil, words[i]), at(i)); err != nil {
			return err
		}
	}
	if w.IntN(4) == 0 {
		if err := own.Truncate(int64(largeSize + w.IntN(4*page))); err != nil {
			return err
		}
	}
	got := make([]byte, 8)
	for i, want := range words {
		if _, err := oneOf(w.Rand, own, other).ReadAt(got, at(i)); err != nil || binary.BigEndian.Uint64(got) != want {
			return fmt.Errorf("word %d of worker %d is %x, want %x: %v", i, w.id, got, want, err)
		}
	}
	return nil
}
