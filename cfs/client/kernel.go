package client

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
)

// makeMount creates the main mount, with the device number Config.Minor unless that is in use.
func (c *Client) makeMount(terms fuse.Terms) (*fuse.Conn, *os.File, error) {
	if c.config.Minor != 0 {
		conn, mount, err := fuse.MakeNumbered(c.config.Minor, c.config.Name, "cfs", 0, terms)
		if !errors.Is(err, unix.EBUSY) {
			return conn, mount, err
		}
	}
	return fuse.Make(c.config.Name, "cfs", 0, terms)
}

// invalidateAttr invalidates the kernel's cached attributes and ACLs of n. It takes no kernel lock.
func (c *Client) invalidateAttr(n *inode) {
	if n.kernelAttr {
		if n.kernelAttr = n.instantiating; n.instantiating {
			c.invalidateLater(n)
		}
		_ = c.kernel.Invalidate(n.id, false) // fails only when the mount is gone
	}
}

// invalidatePages invalidates a range of the kernel's page cache. A length of 0 extends to the end of the file. It
// releases Client.mu.
func (c *Client) invalidatePages(n *inode, offset, length uint64) {
	kernel, id := c.pageCacheOf(n)
	c.mu.Unlock()
	defer c.mu.Lock()
	_ = kernel.InvalidateRange(id, int64(offset), int64(length))
}

// unlocked calls f without Client.mu, unless the client has stopped. Run keeps answering the kernel while f runs.
func (c *Client) unlocked(f func()) {
	if c.stopped() {
		return
	}
	c.jobs.Add(1)
	defer c.jobs.Done()
	c.mu.Unlock()
	defer c.mu.Lock()
	f()
}

// openRoot opens the root of the mount, which waits for the server.
func (c *Client) openRoot() {
	if c.root != nil {
		return
	}
	fd, err := unix.Openat(int(c.mount.Fd()), ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return // Run has ended
	}
	setReadAhead(c.mount)
	if c.wbMount != nil {
		setReadAhead(c.wbMount.mount)
	}
	root := os.NewFile(uintptr(fd), c.config.Name)
	c.mu.Lock()
	c.root = root
	c.mu.Unlock()
	if c.config.Keeper != nil {
		_ = c.config.Keeper.Put(c.config.Name+storedRoot, root) // otherwise the next process opens it again
	}
}

// setReadAhead raises the readahead of a mount, because each read is a round trip and the default of 128 KiB is too
// small. A failure only costs speed.
func setReadAhead(mount *os.File) {
	var x unix.Statx_t
	if unix.Statx(int(mount.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &x) == nil {
		path := fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", x.Dev_major, x.Dev_minor)
		_ = os.WriteFile(path, []byte("1024"), 0)
	}
}

// withInodeFD calls f with an O_PATH descriptor for n in the client's own mount, if the kernel has the inode. It
// releases Client.mu. Requests caused by f are recognised by their thread ID, and wait for neither a barrier nor a
// token.
func (c *Client) withInodeFD(n *inode, f func(fd int)) {
	if c.root == nil || n.id == 0 || c.stopped() {
		return
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	tid, root := uint32(unix.Gettid()), int(c.root.Fd())
	c.ownThreads[tid] = true
	defer delete(c.ownThreads, tid)
	id := n.id
	c.unlocked(func() {
		if fd, err := openByNodeID(root, id, unix.O_PATH); err == nil {
			f(fd)
			_ = unix.Close(fd)
		}
	})
}

// openByNodeID opens an inode that the kernel has, using the handle format of fuse_encode_fh in fs/fuse/inode.c.
func openByNodeID(root int, id uint64, flags int) (int, error) {
	const fileIDIno64Gen, generation = 0x81, 0
	handle, _ := binary.Append(nil, binary.NativeEndian, []uint32{uint32(id >> 32), uint32(id), generation})
	return unix.OpenByHandleAt(root, unix.NewFileHandle(fileIDIno64Gen, handle), flags|unix.O_CLOEXEC)
}

// confirmAttr makes sure that the kernel has the link count, mode and owner of n. The kernel discards a Getattr reply
// if the inode was invalidated or updated since the request, and would then check permissions against the old mode. If
// that keeps happening, n stays unconfirmed.
func (c *Client) confirmAttr(n *inode) {
	const tries, mask = 8, unix.STATX_BASIC_STATS
	for i := 0; n.unconfirmed && i < tries; i++ {
		var cached unix.Statx_t
		err := error(unix.ESTALE)
		c.withInodeFD(n, func(fd int) {
			if err = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, mask, &cached); err == nil {
				err = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, mask, &cached)
			}
		})
		if a := &n.attr; err != nil || uint32(cached.Mode) == a.Mode && cached.Uid == a.UID && cached.Gid == a.GID &&
			(cached.Nlink == a.Nlink || n.dir != nil) {
			n.unconfirmed = false
		}
	}
}

// forceGetattr makes the kernel request the attributes of n. The kernel does not revalidate the owner for chmod(2),
// the set-user-ID bit for link(2) or the sticky bit for setxattr(2).
func (c *Client) forceGetattr(n *inode) {
	root, id := int(c.root.Fd()), n.id
	c.mu.Unlock()
	defer c.mu.Lock()
	if fd, err := openByNodeID(root, id, unix.O_PATH); err == nil {
		_, _ = unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_UID, &unix.Statx_t{}), unix.Close(fd)
	}
}

// nanosleep sleeps for d. Unlike a timer in an idle Go program, it can sleep for less than a millisecond.
func nanosleep(d time.Duration) {
	t := unix.NsecToTimespec(d.Nanoseconds())
	_ = unix.Nanosleep(&t, nil) // a signal only shortens the sleep
}
