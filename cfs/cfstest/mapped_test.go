package cfstest_test

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

const readWrite = unix.PROT_READ | unix.PROT_WRITE

func TestWriteBesideMapping(t *testing.T) { onEach(t, writeBesideMapping, 2000, "ext4") }

// writeBesideMapping checks that write(2) and stores into other bytes of the same page do not undo each other.
func writeBesideMapping(t *testing.T, c *Cluster, _ uint64, steps int, between func(int) error) {
	f := keptOpen(t, c.Dir(1)+"/f", string(make([]byte, page)), 0)
	counter := (*atomic.Uint64)(unsafe.Pointer(&mapFile(t, f, page, readWrite)[0]))
	var done atomic.Bool
	var storer errgroup.Group
	storer.Go(func() error {
		for want := uint64(1); !done.Load(); want++ {
			var got uint64
			if err := faulting(func() { got = counter.Add(1) }); got != want {
				return fmt.Errorf("the counter is %d, want %d: %v", got, want, err)
			}
		}
		return nil
	})
	var err error
	for step, got := 0, make([]byte, 8); step < steps && err == nil; step++ {
		c.Alive()
		record := fmt.Sprintf("%08d", step)
		err = errors.Join(between(step), writeAt(f, page/2, record), errorOf(f.ReadAt(got, page/2)),
			sameBytes(got, []byte(record), page/2))
	}
	done.Store(true)
	testkit.Must(t, errors.Join(err, storer.Wait(), between(steps)))
}

// sharedMapping is a file of two pages that nodes 1 and 2 have mapped. Node 1 has stored "new" into both pages and
// still holds a write lock.
type sharedMapping struct {
	*Cluster
	files    [2]*os.File
	mappings [2][]byte
}

func newSharedMapping(t *testing.T, twinSize uint64) *sharedMapping {
	s := &sharedMapping{Cluster: Start(t, Options{Nodes: 3, FS: "ext4", TwinSize: twinSize, Checkpoints: time.Hour})}
	testkit.WriteFile(t, s.Dir(1)+"/f", make([]byte, 2*page), 0o644)
	s.Do(Sync(1))
	for i := range s.files {
		s.files[i] = openFile(t, s.Dir(1+i)+"/f", os.O_RDWR)
		s.mappings[i] = mapFile(t, s.files[i], 2*page, readWrite)
	}
	testkit.Must(t, unix.Flock(int(s.files[0].Fd()), unix.LOCK_EX))
	copy(s.mappings[0], "new")
	copy(s.mappings[0][page:], "new")
	return s
}

// Stores under a write lock survive their node once the lock is released.
func TestUnlockFlushesMapping(t *testing.T) {
	for _, twinSize := range []uint64{0, 1} {
		s := newSharedMapping(t, twinSize)
		testkit.Must(t, unix.Flock(int(s.files[0].Fd()), unix.LOCK_UN))
		s.Do(PowerCut(1), Evict(1))
		if got, err := loadMapped(s.mappings[1][page:], 3); got != "new" {
			t.Errorf("twin size %d: the survivor has %q: %v", twinSize, got, err)
		}
	}
}

// A node that died without unsent stores does not make the next server treat the file as damaged.
func TestRestartAfterCleanDeath(t *testing.T) {
	for _, end := range []Step{Kill(Server), PowerCut(Server)} {
		s := newSharedMapping(t, 0)
		testkit.Must(t, unix.Flock(int(s.files[0].Fd()), unix.LOCK_UN))
		records := s.Export + "/.cfs/mapped"
		s.Do(PowerCut(1), Evict(1))
		testkit.Eventually(t, "the dead node's record is removed", func() bool {
			left, err := os.ReadDir(records)
			testkit.Must(t, err)
			return len(left) == 0
		})
		syncDirectory(t, records)
		s.Do(end, Run(Server), Evict(1))
		if got, err := loadMapped(s.mappings[1][page:], 3); got != "new" {
			t.Errorf("%s: the survivor has %q: %v", end.Act, got, err)
		}
	}
}

// Survivors get errors instead of memory that has gone back in time, until all have closed the file.
func TestLostStores(t *testing.T) {
	for name, death := range map[string][]Step{
		"of the node":          {PowerCut(1), Evict(1)},
		"then of the server":   {PowerCut(1), Evict(1), PowerCut(Server), Run(Server), Evict(1)},
		"then of the survivor": {PowerCut(1), Evict(1), Kill(2), Run(2)},
		"with the server":      {PowerCut(1), PowerCut(Server), Run(Server), Evict(1)},
		"after a new server":   {Kill(Server), Run(Server), Sync(1), PowerCut(1), Evict(1)},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSharedMapping(t, 0)
			testkit.Must(t, unix.Msync(s.mappings[0][:page], unix.MS_SYNC)) // half of a flush
			copy(s.mappings[0][page:], "end")
			s.Do(death...)
			f := s.files[1]
			got, err := loadMapped(s.mappings[1][page:], 3)
			if got == "end" {
				t.Log("the node wrote the page back before it died")
				return
			}
			if !errors.Is(err, unix.EFAULT) {
				t.Fatalf("the survivor reads %q (%v), want SIGBUS", got, err)
			}
			wantDamaged(t, f)
			if _, err := os.ReadFile(s.Dir(3) + "/f"); !errors.Is(err, unix.EIO) {
				t.Errorf("open: %v, want EIO", err)
			}
			testkit.Must(t, errors.Join(isAs(s.Dir(3)+"/f", 2*page, true), unix.Munmap(s.mappings[1]), f.Close()))
			wantAt(t, s.Dir(2)+"/f", 0, "new")
			openFile(t, s.Dir(3)+"/f", os.O_RDONLY)
			s.Do(PowerCut(Server), Run(Server), Evict(1))
			wantAt(t, s.Dir(2)+"/f", 0, "new")
		})
	}
}

// An idle open file keeps a damaged file from other programs only if it maps or locks it. It never works again.
func TestIdleOpenOfDamagedFile(t *testing.T) {
	for _, use := range []string{"read", "lock", "unlock", "convert", "map"} {
		t.Run(use, func(t *testing.T) {
			c := Start(t, Options{Nodes: 3, FS: "ext4", Checkpoints: time.Hour})
			testkit.WriteFile(t, c.Dir(1)+"/f", make([]byte, page), 0o644)
			idle := openFile(t, c.Dir(2)+"/f", os.O_RDWR)
			switch use {
			case "read":
				testkit.Must(t, errorOf(idle.ReadAt([]byte{0}, 0)))
			case "lock", "unlock", "convert":
				testkit.Must(t, unix.Flock(int(idle.Fd()), unix.LOCK_SH))
			case "map":
				testkit.Must(t, errorOf(loadMapped(mapFile(t, idle, page, readWrite), 3)))
			}
			copy(mapFile(t, openFile(t, c.Dir(1)+"/f", os.O_RDWR), page, readWrite), "new")
			// A new server cannot know whether the node was clean, so the damage does not depend on timing.
			c.Do(PowerCut(1), Kill(Server), Run(Server), Evict(1), Kill(2), Run(2))
			if use == "unlock" {
				testkit.Must(t, unix.Flock(int(idle.Fd()), unix.LOCK_UN))
			} else if use == "convert" && unix.Flock(int(idle.Fd()), unix.LOCK_EX) == nil {
				t.Error("a damaged file was locked")
			}
			blocks := use == "lock" || use == "map"
			for _, node := range []int{3, 2} {
				f, err := os.OpenFile(c.Dir(node)+"/f", os.O_RDWR, 0)
				if err == nil {
					err = errors.Join(errorOf(f.ReadAt([]byte{0}, 0)), unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB),
						unix.Flock(int(f.Fd()), unix.LOCK_UN), f.Close())
				}
				if !blocks && err != nil || blocks && !errors.Is(err, unix.EIO) {
					t.Errorf("a new open on node %d: %v", node, err)
				}
			}
			c.Do(Kill(2), Run(2))
			if idle.Sync() == nil { // before another call tells the new daemon of the damage
				t.Error("fsync succeeded")
			}
			wantDamaged(t, idle)
		})
	}
}

// An older mapping that was never touched does not get the pages of a newer open.
func TestUntouchedMappingOfDamagedFile(t *testing.T) {
	s := newSharedMapping(t, 0)
	s.Do(PowerCut(1), Kill(Server), Run(Server), Evict(1))
	newer := openFile(t, s.Dir(2)+"/f", os.O_RDONLY)
	s.Do(Kill(2), Run(2))
	if _, err := newer.ReadAt([]byte{0}, 0); !errors.Is(err, unix.EIO) {
		t.Errorf("a cached read beside the mapping: %v, want EIO", err)
	}
	if got, err := loadMapped(s.mappings[1], 3); !errors.Is(err, unix.EFAULT) {
		t.Errorf("the mapping has %q (%v), want SIGBUS", got, err)
	}
	testkit.Must(t, errors.Join(unix.Munmap(s.mappings[1]), s.files[1].Close()))
	testkit.Eventually(t, "the file is released", func() bool { return errorOf(newer.ReadAt([]byte{0}, 0)) == nil })
}

// The call that ends the damage still fails if it uses an older open file.
func TestFirstUseOfDamagedFile(t *testing.T) {
	c := Start(t, Options{Nodes: 2, FS: "ext4", Checkpoints: time.Hour})
	files := map[string]*os.File{}
	for name := range damagedCalls() {
		testkit.WriteFile(t, c.Dir(1)+"/"+name, make([]byte, page), 0o644)
		files[name] = openFile(t, c.Dir(2)+"/"+name, os.O_RDWR)
		copy(mapFile(t, openFile(t, c.Dir(1)+"/"+name, os.O_RDWR), page, readWrite), "new")
	}
	c.Do(PowerCut(1), Kill(Server), Run(Server), Evict(1))
	for name, call := range damagedCalls() {
		if err := call(files[name]); !errors.Is(err, unix.EIO) {
			t.Errorf("%s: %v, want EIO", name, err)
		}
	}
}

// damagedCalls returns the calls that fail on an open file that is damaged.
func damagedCalls() map[string]func(*os.File) error {
	return map[string]func(*os.File) error{
		"read":      func(f *os.File) error { return errorOf(f.ReadAt([]byte{0}, 0)) },
		"write":     func(f *os.File) error { return writeAt(f, 0, "x") },
		"fsync":     (*os.File).Sync,
		"truncate":  func(f *os.File) error { return f.Truncate(0) },
		"fallocate": func(f *os.File) error { return unix.Fallocate(int(f.Fd()), 0, 0, 1) },
		"flock":     func(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX) },
	}
}

func wantDamaged(t *testing.T, f *os.File) {
	t.Helper()
	for name, call := range damagedCalls() {
		if err := call(f); !errors.Is(err, unix.EIO) {
			t.Errorf("%s: %v, want EIO", name, err)
		}
	}
}

// A node that dies without writable pages does no harm to the others, even together with the server.
func TestHarmlessDeaths(t *testing.T) {
	s := newSharedMapping(t, 0)
	for _, death := range [][]Step{{PowerCut(3), PowerCut(Server), Run(Server), Evict(3)}, {PowerCut(1), Evict(1)}} {
		s.Do(death...)
		if got, err := loadMapped(s.mappings[1], 3); got != "new" {
			t.Errorf("after %v the survivor has %q: %v", death, got, err)
		}
	}
}

// A node that was evicted with unwritten stores does not continue with the older contents.
func TestStoresOfAnEvictedNode(t *testing.T) {
	c := Start(t, Options{})
	f := keptOpen(t, c.Dir(1)+"/f", "old", 0)
	testkit.Must(t, f.Sync())
	mapping := mapFile(t, f, page, readWrite)
	copy(mapping, "new")
	c.Do(Evict(1))
	awaitEviction(t, c)
	if got, err := loadMapped(mapping, 3); got != "new" && !errors.Is(err, unix.EFAULT) {
		t.Errorf("the mapping has %q: %v", got, err)
	}
}

// Every way to change a file advances its mtime, and its ctime is never earlier.
func TestTimesOfChanges(t *testing.T) {
	c := Start(t, Options{FS: "ext4"})
	for _, f := range []*os.File{keptOpen(t, c.Dir(1)+"/f", "x", 0), twin(t, c, "/twin")} {
		var last int64
		for i := range 90 {
			switch mapping := mapFile(t, f, page, readWrite); i % 3 {
			case 0:
				testkit.Must(t, writeAt(f, 0, "y"))
			case 1:
				mapping[0]++
				testkit.Must(t, unix.Msync(mapping, unix.MS_SYNC))
			default:
				mapping[0]++
				testkit.Must(t, unix.Munmap(mapping))
			}
			var st unix.Stat_t
			if err := unix.Fstat(int(f.Fd()), &st); st.Mtim.Nano() <= last || st.Ctim.Nano() < st.Mtim.Nano() {
				t.Fatalf("%s, change %d: mtime %d after %d, ctime %d: %v", f.Name(), i, st.Mtim.Nano(), last,
					st.Ctim.Nano(), err)
			}
			last = st.Mtim.Nano()
		}
	}
}

// A time that is set after a store outlasts the write-back of that store.
func TestTimeAfterStore(t *testing.T) {
	c := Start(t, Options{})
	for _, f := range []*os.File{keptOpen(t, c.Dir(1)+"/f", "x", 0), twin(t, c, "/twin")} {
		mapping, want := mapFile(t, f, page, readWrite), time.Unix(1000, 0)
		mapping[0]++
		testkit.Must(t, errors.Join(os.Chtimes(f.Name(), want, want), unix.Munmap(mapping), f.Sync()))
		info, err := f.Stat()
		testkit.Must(t, err)
		if !info.ModTime().Equal(want) {
			t.Errorf("%s has the mtime %v", f.Name(), info.ModTime())
		}
	}
}

// A sparse file has blocks as soon as a mapping has stored into it.
func TestBlocksAfterStore(t *testing.T) {
	c := Start(t, Options{FS: "ext4"})
	for _, size := range []int64{page, largeSize} {
		path := fmt.Sprint(c.Dir(1), "/", size)
		testkit.WriteFile(t, path, "", 0o644)
		testkit.Must(t, os.Truncate(path, size))
		f := openFile(t, path, os.O_RDWR)
		testkit.Must(t, errorOf(f.Stat()))
		mapFile(t, f, page, readWrite)[0] = 1
		var st unix.Stat_t
		if err := unix.Stat(path, &st); st.Blocks == 0 {
			t.Errorf("a file of %d bytes has no blocks: %v", size, err)
		}
	}
}
