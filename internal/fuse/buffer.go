package fuse

import "golang.org/x/sys/unix"

const (
	// alignedSize is a size from which the Go runtime gives an allocation its own pages.
	alignedSize = 64 << 10
	// residentSize is how much of a buffer is allocated in advance. Only a Write can be larger.
	residentSize = headRoom + 64<<10
)

// residentBuffer returns a read buffer that the kernel can fill without a page fault, until release is called.
//
// A thread that is exiting can still dequeue a request, but cannot fault (__get_user_pages in mm/gup.c). The request
// would fail with EIO instead of going to the next server (fuse_dev_do_read in fs/fuse/dev.c). A fork(2)
// write-protects every page that the child inherits.
func (c *Conn) residentBuffer() (buf []byte, release func()) {
	buf = make([]byte, max(c.bufferSize(), alignedSize))
	// The buffer still works if these fail.
	_ = unix.Madvise(buf, unix.MADV_DONTFORK)
	_ = unix.Madvise(buf[:min(c.bufferSize(), residentSize)], unix.MADV_POPULATE_WRITE)
	return buf, func() { _ = unix.Madvise(buf, unix.MADV_DOFORK) }
}

func (c *Conn) bufferSize() int { return int(headRoom + max(c.terms.MaxWrite, MinWrite)) }
