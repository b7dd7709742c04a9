package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/backup/pax"
	"ssi/cfs/rpc"
)

const (
	// copyBlock is the unit in which data are copied before they change.
	copyBlock = 64 << 10
	// copyTime is how long one change may wait for more than its first rpc.MaxData to be copied.
	copyTime = 5 * time.Second
	// A large file that is removed is kept open and not copied, up to maxHeld of them.
	largeFile, maxHeld = 1 << 20, 256
	// A snapshot leaves as much of the disk free as it takes, or enoughRoom.
	enoughRoom = 1 << 30
	// maxMemory is how many bytes it takes for what has changed, by these estimates.
	maxMemory            = 256 << 20
	inodeCost, entryCost = 320, 64
)

// snapshot is an export as it was at one time. Whatever changes later is first copied here. So who reads the disk, and
// after that finds no copy, has read the former state.
type snapshot struct {
	ctx      context.Context
	giveUp   context.CancelCauseFunc
	files    *files
	late     *time.Timer   // ends a hold
	released chan struct{} // closed at its end
	working  sync.RWMutex  // is read by try

	store func() (*os.File, error) // of blocks; it has no name
	// The size of that, the bytes of the disk and of memory that are taken, the files that are held.
	stored, room, memory, held atomic.Int64

	mu     sync.Mutex
	inodes map[rpc.Handle]*inode // nil: it is not needed, for it is new or was sent
}

// inode is the former state of one.
type inode struct {
	pax.File // without a Path
	links    uint32
	room     int64

	mu     sync.Mutex
	names  map[string]rpc.Handle // that have changed; "" was not there
	blocks map[int64]int64       // from offsets in the file to those in the store
	held   *file
	sent   bool
}

func newSnapshot(ctx context.Context, giveUp context.CancelCauseFunc, t *files, state int) *snapshot {
	return &snapshot{ctx: ctx, giveUp: giveUp, files: t, released: make(chan struct{}),
		inodes: map[rpc.Handle]*inode{},
		store: sync.OnceValues(func() (*os.File, error) {
			fd, err := unix.Openat(state, ".", unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
			return os.NewFile(uintptr(fd), rpc.StateDir), err
		})}
}

func (p *snapshot) close() {
	p.giveUp(nil)
	p.working.Lock()
	defer p.working.Unlock()
	for _, in := range p.inodes {
		if in != nil {
			p.files.put(in.held)
		}
	}
	if p.stored.Load() > 0 {
		store, _ := p.store()
		_ = store.Close()
	}
}

// try has something kept. If that fails, the snapshot does, and never the change.
func (p *snapshot) try(keep func() error) {
	p.working.RLock()
	defer p.working.RUnlock()
	if p.ctx.Err() != nil {
		return
	}
	if err := keep(); err != nil {
		p.giveUp(fmt.Errorf("cannot preserve data that changed during the snapshot: %w", err))
	} else if p.memory.Load() > maxMemory {
		p.giveUp(errors.New("too many files changed during the snapshot; use a faster destination, or try later"))
	}
}

// take counts bytes of the disk, and gives up before programs would lack them.
func (p *snapshot) take(bytes int64) {
	var st unix.Statfs_t
	if taken := p.room.Add(bytes); unix.Fstatfs(p.files.root, &st) == nil && st.Blocks > 0 &&
		int64(st.Bavail)*st.Bsize < min(taken, enoughRoom) {
		p.giveUp(errors.New("the disk is too full to preserve data that changes during the snapshot; free some space"))
	}
}

// before keeps what a change is about to destroy.
func (p *snapshot) before(r *rpc.Request) error {
	if r.Op == rpc.Create && r.File != "" {
		p.note(r.File, nil)
	}
	for _, h := range r.Files() {
		err := p.files.with(h, false, func(f *file) error {
			in, err := p.inode(f)
			if in == nil {
				return err
			}
			in.mu.Lock()
			defer in.mu.Unlock()
			if h == r.Dir {
				err = p.keepName(in, f, r.Name)
			}
			if h == r.ToDir {
				err = cmp.Or(err, p.keepName(in, f, r.ToName))
			}
			return cmp.Or(err, p.keepData(in, f, destroys(r)))
		})
		if err != nil && !errors.Is(err, unix.ESTALE) { // then the change fails, too
			return err
		}
	}
	return nil
}

// destroys is the bytes that a change overwrites or cuts off.
func destroys(r *rpc.Request) pax.Extent {
	switch {
	case r.Op == rpc.Write:
		return pax.Extent{From: int64(r.Offset), To: int64(r.Offset) + int64(len(r.Data))}
	case r.Op == rpc.Fallocate && r.Flags&^unix.FALLOC_FL_KEEP_SIZE != 0:
		return pax.Extent{From: int64(r.Offset), To: int64(r.Offset + r.Length)}
	case r.Op == rpc.Setattr && r.Flags&rpc.SetSize != 0:
		return pax.Extent{From: int64(r.Length), To: math.MaxInt64}
	}
	return pax.Extent{}
}

func (p *snapshot) noted(h rpc.Handle) (in *inode, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	in, ok = p.inodes[h]
	return in, ok
}

// note returns the state that was noted first: a later one may have been read during a change.
func (p *snapshot) note(h rpc.Handle, in *inode) *inode {
	p.mu.Lock()
	defer p.mu.Unlock()
	if first, ok := p.inodes[h]; ok {
		return first
	}
	p.inodes[h] = in
	p.memory.Add(in.cost())
	return in
}

func (in *inode) cost() int64 {
	if in == nil {
		return entryCost
	}
	n := inodeCost + len(in.Link) + entryCost*(len(in.Extents)+len(in.blocks))
	for _, texts := range [...]map[string]string{in.Xattrs, in.names} {
		for key, value := range texts {
			n += entryCost + len(key) + len(value)
		}
	}
	return int64(n)
}

// forget is called for an inode that was sent, or is not needed and gone. Only of a large one that is remembered, so
// that memory does not grow with the files: small ones may be copied in vain.
func (p *snapshot) forget(h rpc.Handle, in *inode) {
	if in != nil {
		in.mu.Lock()
		defer in.mu.Unlock()
		if in.sent = true; in.held != nil {
			p.files.put(in.held)
			p.held.Add(-1)
			p.room.Add(-in.room)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.inodes, h)
	if p.memory.Add(-in.cost()) < maxMemory/2 && in != nil && in.Size >= largeFile {
		p.inodes[h] = nil
		p.memory.Add(entryCost)
	}
}

// inode is the former state of a file; nil if that is not needed.
func (p *snapshot) inode(f *file) (*inode, error) {
	if in, ok := p.noted(f.handle); ok {
		return in, nil
	}
	in, err := readInode(f)
	if err == nil {
		return p.note(f.handle, in), nil
	}
	if in, ok := p.noted(f.handle); ok { // it was changed meanwhile
		return in, nil
	}
	return nil, err
}

func readInode(f *file) (*inode, error) {
	a, _, err := stat(f.fd, "")
	in := &inode{Mode: a.Mode, UID: a.UID, GID: a.GID, Rdev: uint64(a.Rdev), Mtime: a.Mtime,
		links: a.Nlink, room: int64(a.Blocks) * 512}
	switch in.Type() {
	case unix.S_IFREG:
		in.Size, in.Extents = int64(a.Size), []pax.Extent{{To: int64(a.Size)}}
		if in.room < in.Size {
			in.Extents, err = pax.Extents(f.fd, in.Size)
		}
	case unix.S_IFLNK:
		var target []byte
		target, err = f.readlink()
		in.Link = string(target)
	}
	if err != nil {
		return nil, err
	}
	names, err := f.listxattr()
	if len(names) == 0 {
		return in, err
	}
	in.Xattrs = map[string]string{}
	for name := range strings.SplitSeq(string(names[:len(names)-1]), "\x00") {
		value, err := f.getxattr(name)
		if err != nil {
			return nil, err
		}
		in.Xattrs[name] = string(value)
	}
	return in, nil
}

// keepName notes what a name leads to. The caller has in.mu.
func (p *snapshot) keepName(in *inode, dir *file, name string) error {
	valid := p.files.checkName(dir.handle, name) == nil // else no name changes
	if _, kept := in.names[name]; kept || in.sent || !valid {
		return nil
	}
	e, err := p.files.target(dir, name)
	if in.names == nil {
		in.names = map[string]rpc.Handle{}
	}
	in.names[name] = e.File
	p.memory.Add(int64(entryCost + len(name) + len(e.File)))
	return err
}

// keepData copies the blocks of a range that the file had. The caller has in.mu.
func (p *snapshot) keepData(in *inode, f *file, r pax.Extent) error {
	began, copied := time.Now(), 0
	first := sort.Search(len(in.Extents), func(i int) bool { return in.Extents[i].To > r.From })
	for _, e := range in.Extents[first:] {
		if e.From >= r.To || in.sent {
			break
		}
		for at := max(e.From, r.From) &^ (copyBlock - 1); at < min(e.To, r.To); at += copyBlock {
			if _, ok := in.blocks[at]; ok {
				continue
			}
			if copied > rpc.MaxData && time.Since(began) > copyTime {
				return fmt.Errorf("copying a %d MiB file blocked a program that empties it for over %v; try again",
					in.Size>>20, copyTime)
			}
			if err := p.keepBlock(in, f, at); err != nil {
				return err
			}
			copied += copyBlock
		}
	}
	return nil
}

func (p *snapshot) keepBlock(in *inode, f *file, at int64) error {
	size := min(copyBlock, in.Size-at)
	b, to := make([]byte, size), p.stored.Add(size)-size
	p.take(size)
	store, err := p.store()
	if err = cmp.Or(err, context.Cause(p.ctx), f.readAt(b, at)); err == nil {
		_, err = store.WriteAt(b, to)
	}
	if err != nil {
		return err
	}
	if in.blocks == nil {
		in.blocks = map[int64]int64{}
	}
	in.blocks[at] = to
	p.memory.Add(entryCost)
	return nil
}

// rescue keeps the data of an orphan that is about to go. Its inode was noted when it lost its name.
func (p *snapshot) rescue(h rpc.Handle) error {
	in, ok := p.noted(h)
	if ok && in == nil {
		p.forget(h, nil)
	}
	if in == nil || in.Size == 0 {
		return nil
	}
	f, err := p.files.get(h, false)
	if err != nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.sent && in.room >= largeFile && p.held.Load() < maxHeld {
		in.held = f
		p.held.Add(1)
		p.take(in.room)
		return nil
	}
	defer p.files.put(f)
	return p.keepData(in, f, pax.Extent{To: in.Size})
}
