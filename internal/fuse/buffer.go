package fuse

import "golang.org/x/sys/unix"

// alignedSize is a size from which the Go runtime gives an allocation its own pages.
const alignedSize = 64 << 10

// residentBuffer returns a read buffer that the kernel can fill without a page fault, until release is called.
//
// A thread that is exiting can still dequeue a request, but cannot fault (__get_user_pages in mm/gup.c). The request
// would fail with EIO instead of going to the next server (fuse_dev_do_read in fs/fuse/dev.c). A fork(2)
// write-protects every page that the child inherits.
func (c *Conn) residentBuffer() (buf []byte, release func()) {
	buf = make([]byte, max(c.bufferSize(), alignedSize))
	// The buffer still works if these fail.
	_ = unix.Madvise(buf, unix.MADV_DONTFORK)
	_ = unix.Madvise(buf[:c.bufferSize()], unix.MADV_POPULATE_WRITE)
	return buf, func() { _ = unix.Madvise(buf, unix.MADV_DOFORK) }
}

// newBuffer returns a read buffer whose pages are allocated; see residentBuffer.
func (c *Conn) newBuffer() []byte {
	buf := make([]byte, c.bufferSize())
	for i := 0; i < len(buf); i += unix.Getpagesize() {
		buf[i] = 0
	}
	buf[len(buf)-1] = 0
	return buf
}

func (c *Conn) bufferSize() int { return int(headRoom + max(c.terms.MaxWrite, MinWrite)) }
