package synchook

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/retry"
	"ssi/internal/special"
)

const (
	// dirName is the hidden directory in the root of the mount. Its files are named by their indexes.
	dirName = special.Prefix + "sync"

	// Files 0 and 1 are dirty in turn: an inode that is dirtied during its own write-back keeps its old age, and would
	// be written again at every wake-up of the flusher. Writes to errorFile fail.
	errorFile, fileCount = 2, 3

	// The file system must not use the node IDs from firstNode to dirNode.
	firstNode = 1 << 47
	dirNode   = firstNode + fileCount

	forever               = 100 * 365 * 24 * time.Hour
	firstRetry, lastRetry = 10 * time.Millisecond, 30 * time.Second
)

// Config configures a Hook.
type Config struct {
	// Flush returns when all earlier changes are durable. The kernel's periodic write-back calls it too.
	Flush func(context.Context) error
	// Pin keeps a duplicate of f open after this process has ended, so that the inode stays dirty until the next
	// process takes over. The name is unique within the mount.
	Pin func(name string, f *os.File) error
	Log *slog.Logger
}

// Hook delays syncfs(2) on one mount until Config.Flush has returned. The mount must have fuse.ExplicitInvalData.
type Hook struct {
	config     Config
	writebacks chan writeback
	ready      chan struct{} // closed when an inode is dirty
	removed    chan struct{} // closed by Remove
	ended      chan struct{} // closed when Run returns

	runThread atomic.Uint32
	dirtying  atomic.Pointer[dirtyWrite]

	filesMu sync.Mutex
	files   []*os.File // nil before Run has opened them and after Run or Remove has closed them
}

// writeback is a request of the kernel to write a hidden inode.
type writeback struct {
	file int
	done chan struct{}
}

// New returns a Hook. Pass all requests of the mount to Handle, and call Run.
func New(config Config) *Hook {
	return &Hook{config: config, writebacks: make(chan writeback), ready: make(chan struct{}),
		removed: make(chan struct{}), ended: make(chan struct{})}
}

// Ready is closed when syncfs has begun to wait for Flush.
func (h *Hook) Ready() <-chan struct{} { return h.ready }

// Run operates the hook until ctx ends. Callers of syncfs then wait for the next process that serves the mount.
func (h *Hook) Run(ctx context.Context, mount *os.File) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	h.runThread.Store(uint32(unix.Gettid()))
	defer h.closeFiles()
	defer close(h.ended)
	if !h.persist(ctx, func() error { return h.open(mount) }) || !h.persist(ctx, func() error { return h.dirty(0) }) {
		return
	}
	close(h.ready)
	for {
		select {
		case <-ctx.Done():
			return
		case w := <-h.writebacks:
			// The other inode is dirtied first, so a syncfs that begins during this flush waits for another one.
			if !h.persist(ctx, func() error { return h.dirty(1 - w.file) }) {
				return
			}
			err := h.config.Flush(ctx)
			if ctx.Err() != nil || err != nil && !h.persist(ctx, h.reportError) {
				return
			}
			close(w.done)
		}
	}
}

// persist repeats step until it succeeds. It returns false if ctx ends first.
func (h *Hook) persist(ctx context.Context, step func() error) bool {
	for pause := range retry.Until(ctx, firstRetry, lastRetry) {
		err := step()
		if err == nil {
			return true
		}
		if pause > time.Second {
			h.config.Log.Error("sync and syncfs do not work on this mount; use fsync", "op", "sync", "err", err)
		}
	}
	return false
}

// open opens the hidden files. It waits for the attributes of the root directory, and so for the server.
func (h *Hook) open(mount *os.File) error {
	var files []*os.File
	for i := range fileCount {
		name := strconv.Itoa(i)
		fd, err := unix.Openat(int(mount.Fd()), dirName+"/"+name, unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
		if err == nil {
			files = append(files, os.NewFile(uintptr(fd), name))
		}
		if err == nil && i != errorFile {
			err = h.config.Pin(name, files[i])
		}
		if err != nil {
			closeAll(files)
			return fmt.Errorf("open %s/%s: %w", dirName, name, err)
		}
	}
	h.filesMu.Lock()
	defer h.filesMu.Unlock()
	select {
	case <-h.removed:
		closeAll(files)
	default:
		h.files = files
	}
	return nil
}

func (h *Hook) closeFiles() {
	h.filesMu.Lock()
	defer h.filesMu.Unlock()
	closeAll(h.files)
	h.files = nil
}

func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close() // they hold no data
	}
}

// Remove releases all callers of syncfs, with an error if failed is set, and cleans the hidden inodes. Call it once,
// while the mount is still served: the kernel logs a warning when it evicts a dirty FUSE inode.
func (h *Hook) Remove(failed bool) (err error) {
	if failed {
		err = h.reportError()
	}
	h.filesMu.Lock()
	defer h.filesMu.Unlock()
	close(h.removed)
	for _, f := range h.files[:min(errorFile, len(h.files))] {
		err = errors.Join(err, f.Sync())
	}
	closeAll(h.files)
	h.files = nil
	return err
}

// Handle answers r and returns true if r concerns the hidden files. It is for a handler of fuse.Conn.ServeInline.
func (h *Hook) Handle(r *fuse.Request) bool {
	if r.Op == fuse.Lookup && r.Node == fuse.Root && r.Name == dirName && h.fromRun(r) {
		r.Entry(&fuse.Entry{Node: dirNode, EntryTTL: forever, Attr: attributes(dirNode)})
		return true
	}
	if r.Node < firstNode || r.Node > dirNode {
		return false
	}
	attr := attributes(r.Node)
	switch r.Op {
	case fuse.Lookup:
		if i, err := strconv.ParseUint(r.Name, 10, 8); err == nil && h.fromRun(r) {
			r.Entry(&fuse.Entry{Node: firstNode + i, EntryTTL: forever, Attr: attributes(firstNode + i)})
		}
	case fuse.Open:
		if h.fromRun(r) {
			r.Opened(fuse.Opened{How: fuse.OpenNoFlush | fuse.OpenKeepCache})
		}
	case fuse.Getattr:
		h.awaitShrink(r)
		r.Attr(&attr, forever)
	case fuse.Read:
		h.awaitShrink(r)
		r.Data(make([]byte, r.IO().Size))
	case fuse.Write:
		h.write(r)
	case fuse.Setattr:
		if r.Node < firstNode+errorFile && !h.fromRun(r) && !h.awaitFlush(r) {
			return true // the next process answers
		}
		r.Attr(&attr, forever)
	case fuse.Fsync, fuse.Flush, fuse.Release:
		r.Error(0)
	case fuse.Getxattr:
		r.Error(unix.ENODATA)
	}
	r.Error(unix.EPERM) // unless answered above; ENOSYS would disable the operation for the whole mount
	return true
}

func (h *Hook) fromRun(r *fuse.Request) bool { return r.PID != 0 && r.PID == h.runThread.Load() }

func attributes(node uint64) fuse.Attr {
	if node == dirNode {
		return fuse.Attr{Mode: unix.S_IFDIR | 0o700, Nlink: 2}
	}
	return fuse.Attr{Mode: unix.S_IFREG | 0o600, Nlink: 1, Size: fileSize()}
}

// awaitFlush passes the write-back of an inode to Run, and reports whether the request may be answered.
func (h *Hook) awaitFlush(r *fuse.Request) bool {
	r.Detach()
	w := writeback{int(r.Node - firstNode), make(chan struct{})}
	for queue := h.writebacks; ; queue = nil {
		select {
		case queue <- w:
		case <-w.done:
			return true
		case <-h.removed:
			return true
		case <-h.ended:
			select {
			case <-h.removed:
				return true
			default:
				return false
			}
		}
	}
}
