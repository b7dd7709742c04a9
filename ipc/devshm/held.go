package devshm

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/keeper"
	"ssi/internal/rate"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// keptFiles is the name of the shelf with PID 1.
const keptFiles = "files of /dev/shm"

// maxHeld is the maximum number of held files. It is well below the capacity of a keeper.Shelf.
const maxHeld = 1 << 16

// held is the files of this node that must stay: those that are open, on any node, and those without a name that the
// kernel still knows, as it does while they are mapped.
type held struct {
	conn    *fuse.Conn
	shelf   *keeper.Shelf
	adopted []uint64

	mu      sync.Mutex
	users   rate.Shares // counts files by file.owner
	files   map[uint64]*file
	lookups map[uint64]uint64 // by node: how often the kernel was told of it; as far as this role knows
}

type file struct {
	*os.File
	box     *keeper.Box
	owner   uint32 // when it was first held
	backing int32  // all opens of a file must pass through to the same; 0 unless it is a regular file
	opens   int
	others  map[context.Context]func() bool // the lives of the nodes that have it open, and who waits for their ends
	pinned  bool                            // until the kernel forgets it
	locked  bool                            // it holds the locks of lockTable
	adopted bool                            // until the other nodes were asked

	size      uint64 // after the last change
	confirmed bool   // all of others know size

	visited bool         // another node has changed its data
	solo    sync.RWMutex // guards visited
}

// note is what PID 1 keeps beside a file.
type note struct {
	Node    uint64
	Backing int32
}

// adopt takes the files of an earlier role. Which other nodes have them open is not known yet.
func (h *held) adopt(keep *keeper.Client, log *slog.Logger) (err error) {
	h.files, h.lookups = map[uint64]*file{}, map[uint64]uint64{}
	if h.shelf, err = keeper.NewShelf(); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return keep.Replace(keptFiles, h.shelf, func(set []*os.File) {
		var n note
		text, _ := io.ReadAll(io.NewSectionReader(set[len(set)-1], 0, 64))
		box, err := h.shelf.Put(set...)
		if err == nil && !wire.Decode(text, &n) {
			box.Drop()
			err = errors.New("the file's record is damaged")
		}
		if keeper.CloseAll(set[1:]); err != nil {
			log.Error("cannot store an open file of /dev/shm; if unlinked, it will be lost when iod restarts",
				"op", "devshm",
				"err", err)
			_ = set[0].Close()
			return
		}
		f := &file{File: set[0], box: box, backing: n.Backing, pinned: h.conn.Knows(n.Node), adopted: true}
		f.visited = true // possibly
		a, _ := describe(int(f.Fd()), n.Node)
		f.owner = a.GetUid()
		h.users.Add(f.owner)
		if h.files[n.Node] = f; f.pinned {
			h.lookups[n.Node] = 1
		}
		h.adopted = append(h.adopted, n.Node)
	})
}

// file is that of a node, which may be closed at any time, or nil.
func (h *held) file(node uint64) *os.File {
	if f := h.entry(node); f != nil {
		return f.File
	}
	return nil
}

// hold calls change with the file of a node. If that is not held it is opened, without the lock.
func (h *held) hold(node uint64, open func() (*os.File, error), change func(*file)) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.files[node] == nil {
		h.mu.Unlock()
		f, err := h.keep(node, open)
		if h.mu.Lock(); err != nil {
			return err
		}
		if h.files[node] == nil {
			h.files[node] = f
			h.users.Add(f.owner)
		} else {
			h.drop(f)
		}
	}
	change(h.files[node])
	h.review(node)
	return nil
}

// hasRoom reports whether another file of an owner may be held. Each takes three descriptors, and a quarter of the
// daemon's descriptors is left to its other subsystems.
func (h *held) hasRoom(owner uint32) bool {
	var limit unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // cannot fail
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.users.Allows(owner, int(min(limit.Cur/4, maxHeld)))
}

func (h *held) keep(node uint64, open func() (*os.File, error)) (*file, error) {
	opened, err := open()
	if err != nil {
		return nil, err
	}
	f := &file{File: opened}
	a, err := describe(int(opened.Fd()), node)
	if f.owner = a.GetUid(); !h.hasRoom(f.owner) {
		err = unix.ENFILE
	} else if a.regular() {
		f.backing, err = h.conn.Back(opened)
	}
	if err != nil {
		return nil, errors.Join(err, opened.Close())
	}
	if f.box, err = h.store(opened, note{node, f.backing}); err != nil {
		return nil, errors.Join(err, h.close(f))
	}
	return f, nil
}

// store has PID 1 keep a file.
func (h *held) store(opened *os.File, n note) (*keeper.Box, error) {
	text, err := sys.MemoryFile("note", 0, wire.Append(nil, n))
	if err != nil {
		return nil, err
	}
	defer func() { _ = text.Close() }()
	return h.shelf.Put(opened, text)
}

func (h *held) drop(f *file) {
	f.box.Drop()
	_ = h.close(f) // the connection may be gone
}

func (h *held) close(f *file) (err error) {
	if f.backing != 0 {
		err = h.conn.Unback(f.backing)
	}
	return errors.Join(err, f.Close())
}

// review lets a file go that need not stay. h.mu is held.
func (h *held) review(node uint64) {
	f := h.files[node]
	if f != nil && f.opens == 0 && len(f.others) == 0 && !f.adopted && !f.locked &&
		(!f.pinned || h.lookups[node] == 0) {
		delete(h.files, node)
		h.users.Remove(f.owner)
		h.drop(f)
	}
}

// change calls f with the file of a node, if that is held.
func (h *held) change(node uint64, f func(*file)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.files[node] != nil {
		f(h.files[node])
		h.review(node)
	}
}

// addOther has a file stay for another node, until its life ends. h.mu is held.
func (h *held) addOther(life context.Context, node uint64, f *file) {
	if f.others == nil {
		f.others = map[context.Context]func() bool{}
	}
	if f.others[life] == nil {
		f.others[life] = context.AfterFunc(life, func() { h.removeOther(life, node) })
	}
}

func (h *held) removeOther(life context.Context, node uint64) {
	h.change(node, func(f *file) {
		if stop := f.others[life]; stop != nil {
			stop()
			delete(f.others, life)
		}
	})
}

// uninformed records the size of a file, and returns the lives of the nodes that have it open and may not know that
// size. The node that has set the size knows it. changed is false if all nodes have confirmed it.
func (h *held) uninformed(setter context.Context, node, size uint64) (lives []context.Context, changed bool) {
	changed = true
	h.change(node, func(f *file) {
		if changed = !f.confirmed || f.size != size; !changed {
			return
		}
		for life := range f.others {
			if life != setter {
				lives = append(lives, life)
			}
		}
		f.size, f.confirmed = size, false
	})
	return lives, changed
}

func (h *held) entry(node uint64) *file {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.files[node]
}

// visit is called before another node changes a file. It waits for the callers of alone.
func (h *held) visit(node uint64) {
	if f := h.entry(node); f != nil {
		f.solo.Lock()
		defer f.solo.Unlock()
		f.visited = true
	}
}

// alone reports whether a file is held and no other node has changed it since. That remains so until done is called.
func (h *held) alone(node uint64) (done func(), is bool) {
	f := h.entry(node)
	if f == nil || !f.solo.TryRLock() {
		return func() {}, false
	}
	return f.solo.RUnlock, !f.visited
}

// told counts that the kernel is told of a node.
func (h *held) told(node uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lookups[node]++
}

// known reports whether the kernel has a node.
func (h *held) known(node uint64) bool {
	h.mu.Lock()
	told := h.lookups[node] > 0
	h.mu.Unlock()
	return told || h.conn.Knows(node)
}

// forget counts that the kernel has forgotten a node, and reports whether no lookups remain.
func (h *held) forget(node, lookups uint64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lookups[node] > lookups {
		h.lookups[node] -= lookups
		return false
	}
	delete(h.lookups, node)
	if f := h.files[node]; f != nil {
		f.opens = 0 // one that was sent again may count twice
		h.review(node)
	}
	return true
}

// pin has a file stay for as long as the kernel has it.
func (h *held) pin(node uint64, open func() (*os.File, error)) {
	if h.known(node) {
		_ = h.hold(node, open, func(f *file) { // else it cannot be opened again by /proc
			f.pinned, h.lookups[node] = true, max(h.lookups[node], 1)
		})
	}
}

func (h *held) nodes() []uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Collect(maps.Keys(h.files))
}

// find is the node that is held and has these lower bits, or 0.
func (h *held) find(is func(node uint64) bool) uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	for node := range h.files {
		if is(node) {
			return node
		}
	}
	return 0
}
