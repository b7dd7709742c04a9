package synchook

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
)

const (
	// sizePoll is the interval at which the state of a hidden file is read while a write extends it.
	sizePoll = 100 * time.Microsecond
	// stepTimeout limits the wait for each such state, so that a kernel that behaves differently cannot deadlock.
	stepTimeout = 10 * time.Second
	// filePages is the number of pages of a hidden file.
	filePages = 2
)

// fileSize is the size that the hidden files always report.
func fileSize() uint64 { return filePages * uint64(os.Getpagesize()) }

// dirtyWrite is the state of one call of Hook.dirty.
type dirtyWrite struct {
	fd       int
	handler  sync.Mutex    // held while the WRITE request is handled
	thread   atomic.Uint32 // the thread that handles the request; 0 before it has arrived
	err      error         // the handler's result
	shrunk   chan struct{} // closed when the handler has restored the size
	passed   chan struct{} // closed when the writer may pass the second page
	again    atomic.Bool   // the first page is read for the second time
	returned atomic.Bool   // pwrite has returned
}

// dirty marks a hidden inode dirty.
//
// Without a write-back cache, FUSE never does that itself. But generic_file_direct_write (mm/filemap.c) does, if
// the file is shorter than the end of the write after it has invalidated the written pages. So:
//
//  1. dirty writes both pages and one more byte with O_DIRECT.
//  2. Hook.write starts to read them ahead, and completes the write. An unanswered read keeps the second page locked.
//  3. The writer extends the file, drops the first page, and waits for the second.
//  4. Hook.write has the kernel fetch the old size, and lets the read-ahead finish.
//  5. The writer extends the file again and marks the inode dirty. The larger size proves that it did.
//
// Some kernels also invalidate the pages before they extend the file (fuse_dio_update_attr). Hook.write then locks the
// first page again behind the writer, which waits for that page in step 3.
func (h *Hook) dirty(file int) error {
	h.filesMu.Lock()
	defer h.filesMu.Unlock()
	if h.files == nil {
		return nil // removed
	}
	w := &dirtyWrite{fd: int(h.files[file].Fd()), shrunk: make(chan struct{}), passed: make(chan struct{})}
	if err := restoreSize(w.fd); err != nil {
		return err
	}
	h.dirtying.Store(w)
	defer h.dirtying.Store(nil)
	_, err := unix.Pwrite(w.fd, make([]byte, fileSize()+1), 0)
	w.returned.Store(true)
	w.handler.Lock()
	defer w.handler.Unlock()
	if err = errors.Join(err, w.err); err != nil {
		return fmt.Errorf("write a hidden file: %w", err)
	}
	if w.thread.Load() == 0 || !extended(w.fd) {
		return errors.New("the kernel did not mark the hidden inode dirty")
	}
	return nil
}

// write answers a WRITE request for a hidden file.
func (h *Hook) write(r *fuse.Request) {
	if r.Node == firstNode+errorFile {
		r.Error(unix.EIO)
		return
	}
	size := uint64(r.IO().Size)
	w := h.dirtying.Load()
	if w == nil || !h.fromRun(r) || w.thread.Load() != 0 { // left by a process that was killed
		r.Count(size)
		return
	}
	r.Detach()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	w.handler.Lock()
	defer w.handler.Unlock()
	w.thread.Store(uint32(unix.Gettid()))
	defer close(w.shrunk)
	pass := sync.OnceFunc(func() { close(w.passed) })
	defer pass()
	err := errors.Join(w.readAhead(0), w.readAhead(1))
	r.Count(size)
	err = errors.Join(err, w.await(func() bool { return extended(w.fd) || !isCached(w.fd) }))
	if err == nil && !extended(w.fd) {
		w.again.Store(true)
		err = w.readAhead(0)
		pass()
		err = errors.Join(err, w.await(func() bool { return extended(w.fd) }))
	}
	w.err = errors.Join(err, restoreSize(w.fd))
}

func (w *dirtyWrite) readAhead(page int64) error {
	size := int64(os.Getpagesize())
	return os.NewSyscallError("fadvise", unix.Fadvise(w.fd, page*size, size, unix.FADV_WILLNEED))
}

// await waits until the writer has reached a state, or has returned.
func (w *dirtyWrite) await(reached func() bool) error {
	for deadline := time.Now().Add(stepTimeout); !reached() && !w.returned.Load(); time.Sleep(sizePoll) {
		if time.Now().After(deadline) {
			return errors.New("the kernel did not invalidate the pages as expected")
		}
	}
	return nil
}

// awaitShrink delays the read-ahead, and any stat(2) by another process, during steps 2 to 4 of Hook.dirty.
func (h *Hook) awaitShrink(r *fuse.Request) {
	w := h.dirtying.Load()
	if w == nil {
		return
	}
	switch thread := w.thread.Load(); {
	case thread == 0:
	case r.Op == fuse.Read && r.IO().Offset > 0:
		r.Detach()
		<-w.passed
	case r.Op == fuse.Read && w.again.Load(), r.Op != fuse.Read && r.PID != thread:
		r.Detach()
		<-w.shrunk
	}
}

// isCached reports whether the first page of a hidden file is in the page cache.
func isCached(fd int) bool {
	var st unix.Cachestat_t
	return unix.Cachestat(uint(fd), &unix.CachestatRange{Len: 1}, &st, 0) != nil || st.Cache > 0
}

// extended reports whether the kernel's cached size of a hidden file exceeds fileSize.
func extended(fd int) bool {
	var st unix.Statx_t
	err := unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &st)
	return err == nil && st.Size > fileSize()
}

// restoreSize sets the kernel's cached size of a hidden file to fileSize.
func restoreSize(fd int) error {
	err := unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_SIZE, &unix.Statx_t{})
	if err == nil && extended(fd) {
		err = unix.EAGAIN // the kernel discards a reply that raced with another update
	}
	return os.NewSyscallError("statx", err)
}

// reportError makes syncfs fail with EIO. The kernel ignores the result of writing an inode, but records a failed
// write of a page in the superblock (mapping_set_error).
func (h *Hook) reportError() error {
	h.filesMu.Lock()
	defer h.filesMu.Unlock()
	if h.files == nil {
		return nil // removed
	}
	page, err := unix.Mmap(int(h.files[errorFile].Fd()), 0, int(fileSize()), unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	defer func() { _ = unix.Munmap(page) }()
	// A page fault in Go code would block the garbage collector, and with it the goroutine that has to answer.
	if err := unix.Madvise(page, unix.MADV_POPULATE_WRITE); err != nil {
		return os.NewSyscallError("madvise", err)
	}
	if err := unix.Msync(page, unix.MS_SYNC); !errors.Is(err, unix.EIO) {
		return errors.Join(errors.New("the kernel did not record a write error"), err)
	}
	return nil
}
