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

// makeMount creates the first mount, with the device number Config.Minor unless that is in use.
func (c *Client) makeMount(terms fuse.Terms) (*fuse.Conn, *os.File, error) {
	if c.config.Minor != 0 {
		conn, mount, err := fuse.MakeNumbered(c.config.Minor, c.config.Name, "cfs", 0, terms)
		if !errors.Is(err, unix.EBUSY) {
			return conn, mount, err
		}
	}
	return fuse.Make(c.config.Name, "cfs", 0, terms)
}

// invalidateAttr takes the attributes of a node from the kernel, with its ACLs. That needs no lock there.
func (c *Client) invalidateAttr(n *inode) {
	if n.kernelAttr {
		if n.kernelAttr = n.instantiating; n.instantiating {
			c.invalidateLater(n)
		}
		_ = c.kernel.Invalidate(n.id, false) // fails only when the mount is gone
	}
}

// invalidatePages takes so many bytes from the kernel, 0 for all from an offset on. It lets go of Client.mu.
func (c *Client) invalidatePages(n *inode, offset, length uint64) {
	kernel, id := c.pageCacheOf(n)
	c.mu.Unlock()
	defer c.mu.Lock()
	_ = kernel.InvalidateRange(id, int64(offset), int64(length))
}

// outside calls f without Client.mu, unless Run is about to return. That goes on answering the kernel for it.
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
		_ = c.config.Keeper.Put(c.config.Name+storedRoot, root) // else the next process opens it again
	}
}

// readAhead sets that of a mount. Each read is a round trip, and the kernel's own 128 KiB are too little for that. It
// works without.
func setReadAhead(mount *os.File) {
	var x unix.Statx_t
	if unix.Statx(int(mount.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &x) == nil {
		path := fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", x.Dev_major, x.Dev_minor)
		_ = os.WriteFile(path, []byte("1024"), 0)
	}
}

// look calls f with a descriptor (O_PATH) of a node of the own mount, if the kernel has it. It lets go of Client.mu.
// The requests that f causes are known by their thread, and wait neither for a gate nor for a token.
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

// openNode opens a node that the kernel has, by the handle of fuse_encode_fh in fs/fuse/inode.c.
func openByNodeID(root int, id uint64, flags int) (int, error) {
	const fileIDIno64Gen, generation = 0x81, 0
	handle, _ := binary.Append(nil, binary.NativeEndian, []uint32{uint32(id >> 32), uint32(id), generation})
	return unix.OpenByHandleAt(root, unix.NewFileHandle(fileIDIno64Gen, handle), flags|unix.O_CLOEXEC)
}

// confirm makes sure that the kernel has the links, mode and owner of a node. It throws an answer to Getattr
// away if the inode was invalidated or told anything since it asked, and would check permissions against the old mode.
// If that keeps happening, the node stays unconfirmed.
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

// renew has the kernel ask for the attributes of a node. Without asking it checks the owner for chmod(2),
// set-user-ID for link(2) and the sticky bit for setxattr(2).
func (c *Client) forceGetattr(n *inode) {
	root, id := int(c.root.Fd()), n.id
	c.mu.Unlock()
	defer c.mu.Lock()
	if fd, err := openByNodeID(root, id, unix.O_PATH); err == nil {
		_, _ = unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_UID, &unix.Statx_t{}), unix.Close(fd)
	}
}

// nap sleeps for less than the millisecond that a timer of an idle Go program takes.
func nanosleep(d time.Duration) {
	t := unix.NsecToTimespec(d.Nanoseconds())
	_ = unix.Nanosleep(&t, nil) // a signal makes it shorter
}
