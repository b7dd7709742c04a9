// Package mapguard makes mmap(2) and shmat(2) of chosen files fail with EPERM.
//
// Linux asks only security modules before a process attaches a System V segment or maps a FUSE file that passes
// through. A Guard is therefore a BPF program on the hook mmap_file. It applies to the processes in the caller's
// cgroup namespace, is loaded when the first file is added, and ends with the calling process unless Keep is used.
//
// The package has no goroutines.
package mapguard

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// File is a System V segment or a FUSE file.
type File struct {
	FD   int        // the tmpfs file of a segment; it can still be mapped by a descriptor
	FUSE sys.FileID // zero for a segment
}

// Guard is a set of files that only allowed threads can map. The zero value is ready for concurrent use.
type Guard struct {
	mu      sync.Mutex
	program *program
	err     error // why the program could not be loaded
	allowed map[int]bool
	store   func(*os.File) // see Keep
}

// Add refuses new mappings of a file.
func (g *Guard) Add(f File) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.program == nil && g.err == nil {
		g.program, g.err = load()
		for tid := range g.allowed {
			g.mark(tid)
		}
		g.storeProgram()
	}
	if g.err != nil {
		return fmt.Errorf("load a BPF security program: %w", g.err)
	}
	table, key := g.program.locate(f)
	return table.Put(key, uint32(1))
}

// Keep passes store a file that keeps the guard in force while any process has a duplicate of it. It does so now, with
// nil if no program is loaded, and again when one is. To replace an earlier guard without a gap, call Add first.
func (g *Guard) Keep(store func(*os.File)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.store = store
	g.storeProgram()
}

func (g *Guard) storeProgram() {
	switch {
	case g.store == nil:
	case g.program == nil:
		g.store(nil)
	default:
		g.store(g.program.link)
	}
}

// Remove ends a successful Add.
func (g *Guard) Remove(f File) {
	g.mu.Lock()
	defer g.mu.Unlock()
	table, key := g.program.locate(f)
	_ = table.Delete(key) // fails only if it is absent
}

func (p *program) locate(f File) (*ebpf.Map, any) {
	const minorBits = 20 // of dev_t in the kernel
	if f.FUSE == (sys.FileID{}) {
		return p.segments, int32(f.FD)
	}
	return p.files, [2]uint64{uint64(unix.Major(f.FUSE.Device)<<minorBits | unix.Minor(f.FUSE.Device)), f.FUSE.Inode}
}

// Allow lets a thread map all files until end is called.
func (g *Guard) Allow(tid int) (end func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.allowed == nil {
		g.allowed = map[int]bool{}
	}
	g.allowed[tid] = true
	g.mark(tid)
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.allowed, tid)
		g.mark(tid)
	}
}

// mark tells the program whether a thread is allowed. After a failure the thread has ended, or its call is refused.
func (g *Guard) mark(tid int) {
	if g.program != nil {
		_ = g.program.setAllowed(tid, g.allowed[tid])
	}
}

func (p *program) setAllowed(tid int, allowed bool) error {
	const pidfdThread = unix.O_EXCL // PIDFD_THREAD
	fd, err := unix.PidfdOpen(tid, pidfdThread)
	if err != nil {
		return fmt.Errorf("open thread %d: %w", tid, err)
	}
	defer func() { _ = unix.Close(fd) }()
	if allowed {
		return p.threads.Put(int32(fd), uint32(1))
	}
	if err := p.threads.Delete(int32(fd)); !errors.Is(err, ebpf.ErrKeyNotExist) {
		return err
	}
	return nil
}
