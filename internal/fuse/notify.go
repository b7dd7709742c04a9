package fuse

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// notify sends a message that answers nothing: its code (enum fuse_notify_code) stands where the error of
// an answer does, and the number of the request is 0.
func (c *Conn) notify(code int32, m message, data []byte) error {
	m.head(0, code, len(data))
	if err := c.sendData(m, data); err != nil {
		return fmt.Errorf("fuse: notify %d: %w", code, err)
	}
	return nil
}

// tell is notify for what the kernel may not know of: then there is nothing to tell.
func (c *Conn) tell(code int32, m message, name string) error {
	var data []byte
	if name != "" {
		data = append([]byte(name), 0)
	}
	if err := c.notify(code, m, data); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

// Wake makes the kernel ask again what who polls a file waits for; key is that of PollIn.
func (c *Conn) Wake(key uint64) error { return c.tell(1, begin().u64(key), "") }

// Invalidate makes the kernel ask again for the attributes of a node, and for its
// content if data is set. It waits for pages that are being read, so the
// reads must go on being served meanwhile.
func (c *Conn) Invalidate(node uint64, data bool) error {
	if data {
		return c.InvalidateRange(node, 0, 0)
	}
	return c.InvalidateRange(node, -1, 0)
}

// Knows reports whether the kernel has a node, of which it forgets the attributes.
func (c *Conn) Knows(node uint64) bool { return c.notify(2, begin().u64(node, 1<<64-1, 0), nil) == nil }

// InvalidateRange is Invalidate for length bytes of the content; 0 is for all from the offset on.
func (c *Conn) InvalidateRange(node uint64, offset, length int64) error {
	return c.tell(2, begin().u64(node, uint64(offset), uint64(length)), "")
}

// InvalidateEntry makes the kernel forget a name in a directory, and detach what is mounted there. It waits for the
// lock of the directory.
func (c *Conn) InvalidateEntry(dir uint64, name string) error {
	return c.tell(3, begin().u64(dir).u32(uint32(len(name)), 0), name)
}

// Expire makes the kernel ask before it believes a name again. It waits as InvalidateEntry does.
func (c *Conn) Expire(dir uint64, name string) error {
	return c.tell(3, begin().u64(dir).u32(uint32(len(name)), 1), name)
}

// Store puts data into the page cache of a file. It waits for the locks of the pages.
func (c *Conn) Store(node, offset uint64, data []byte) error {
	return c.notify(4, begin().u64(node, offset).u32(uint32(len(data)), 0), data)
}

// Retrieve asks for what the page cache has of a file from an offset on, up to the first page that it has not. Unless
// there is an error, that comes as a request Retrieved with this number. Newer kernels refuse a directory.
func (c *Conn) Retrieve(number, node, offset uint64, size uint32) error {
	return c.notify(5, begin().u64(number, node, offset).u32(size, 0), nil)
}

// Deleted is InvalidateEntry for a name that led to node and is gone: who watches it by inotify(7) is told, and a
// directory takes no more names. It fails with ENOENT if the kernel has the name for no such node.
func (c *Conn) Deleted(dir, node uint64, name string) error {
	return c.notify(6, begin().u64(dir, node).u32(uint32(len(name)), 0), append([]byte(name), 0))
}

// Resend asks the kernel to send again every request that was read and not
// answered: by the process that served before.
func (c *Conn) Resend() error { return c.notify(7, begin(), nil) }

// ExpireAll makes the kernel ask before it believes any name again. It waits for no lock. Before Linux 6.16 it fails
// with EINVAL.
func (c *Conn) ExpireAll() error { return c.notify(8, begin(), nil) }

// Prune makes the kernel forget nodes that nobody uses. Before Linux 6.18 it fails with EINVAL.
func (c *Conn) Prune(nodes ...uint64) error {
	return c.notify(9, begin().u32(uint32(len(nodes)), 0).u64(0).u64(nodes...), nil)
}

// Back registers a file for OpenPassthrough. It needs the flag Passthrough.
func (c *Conn) Back(f *os.File) (backing int32, err error) {
	n, err := sys.Ioctl(c.fd, 0x4010e501, message{}.u32(uint32(f.Fd()), 0).u64(0)) // FUSE_DEV_IOC_BACKING_OPEN
	return int32(n), err
}

// Unback ends what Back began, but not for files that are open.
func (c *Conn) Unback(backing int32) error {
	_, err := sys.Ioctl(c.fd, 0x4004e502, message{}.u32(uint32(backing))) // FUSE_DEV_IOC_BACKING_CLOSE
	return err
}

// Extend raises the kernel's size of a file and leaves its cached data alone. Unlike attributes, this cannot be
// discarded. It sets the size first, and then waits for the lock of the last page.
//
// It stores one unreadable byte: the kernel sets the size before it copies (fuse_notify_store in fs/fuse/dev.c).
func (c *Conn) Extend(node, size uint64) error {
	unreadable, err := unix.Mmap(-1, 0, 1, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return fmt.Errorf("fuse: extend: %w", err)
	}
	if err = c.Store(node, size-1, unreadable); errors.Is(err, unix.EFAULT) {
		err = nil
	}
	return errors.Join(err, unix.Munmap(unreadable))
}
