package client

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

// defaultIdleTime is the default of Config.IdleTime.
const defaultIdleTime = 25 * time.Millisecond

// announceState keeps the server informed of whether this node may have unsent changes, so that other nodes can report
// their loss if it dies. See docs/decisions/0075-dead-writers.md.
type announceState struct {
	announcing   bool                // rpc.BeginChanges is in flight
	announced    bool                // it was answered, and no rpc.EndChanges has followed
	changers     int                 // running requests that have called announce
	active       bool                // such a request has ended since endChangesLater last looked
	endDue       bool                // rpc.EndChanges has to be sent
	watchingIdle bool                // endChangesLater runs
	buffered     map[rpc.Handle]bool // the files of the last rpc.EndChanges
}

// announceChange calls announce if the request is a change. The request starts again if it has to wait.
func (q *request) announceChange() unix.Errno {
	if !q.isChange() || q.priorChange != nil || q.UID == 0 && q.GID == replayGID {
		return 0
	}
	if q.mayChange() {
		return q.announce()
	}
	return cmp.Or(q.announce(), errRestart)
}

// isChange reports whether the request asks for a change. announcePages covers the pages that the kernel writes back.
func (q *request) isChange() bool {
	switch q.Op {
	case fuse.Write:
		return q.IO().How&fuse.WriteCache == 0
	case fuse.Setattr, fuse.Fallocate, fuse.Setxattr, fuse.Removexattr, fuse.Create, fuse.Tmpfile, fuse.Mknod,
		fuse.Mkdir, fuse.Symlink, fuse.Link, fuse.Unlink, fuse.Rmdir, fuse.Rename, fuse.Rename2:
		return !q.onWBMount()
	}
	return false
}

// announcePages is called before the kernel can change the pages of a file without a request.
func (q *request) announcePages(n *inode) unix.Errno {
	if q.buffered[n.handle] && n.buffersChanges() {
		return 0
	}
	return q.announce()
}

func (n *inode) buffersChanges() bool { return n.exclusive() && (n.paged || n.wb != nil) }

func (c *Client) mayChange() bool { return c.announced || !c.features.Has(rpc.Losses) }

// announce waits until the server expects changes. That lasts at least until the request ends.
func (q *request) announce() (e unix.Errno) {
	if !q.changer {
		q.changer = true
		q.changers++
	}
	for !q.mayChange() && e == 0 {
		q.beginChanges()
		e = cmp.Or(q.wait(q.changed.next()), q.checkSession())
	}
	return e
}

func (c *Client) beginChanges() {
	if c.announcing {
		return
	}
	c.announcing = true
	c.startCall(&rpc.Request{Op: rpc.BeginChanges}, func(reply *rpc.Reply) {
		c.announcing, c.announced = false, reply.Errno == 0
		c.endChangesLater()
		c.changed.wake()
	})
}

// resumeAnnouncing is called on a new connection, whose server may have missed the last message or all of them.
func (c *Client) resumeAnnouncing() {
	if c.announced, c.buffered, c.endDue = false, nil, c.features.Has(rpc.Losses); !c.endDue {
		return
	}
	if c.changers > 0 || len(c.unstable) > 0 || len(c.bufferedFiles()) > 0 {
		c.beginChanges()
	}
	c.endChanges()
}

func (c *Client) bufferedFiles() map[rpc.Handle]bool {
	files := map[rpc.Handle]bool{}
	for _, o := range c.opens {
		if o.inode.buffersChanges() {
			files[o.inode.handle] = true
		}
	}
	return files
}

// endChangesLater calls endChanges once the client is idle.
func (c *Client) endChangesLater() {
	if c.endDue = c.features.Has(rpc.Losses); c.watchingIdle {
		return
	}
	c.watchingIdle = true
	c.goLocked(func() {
		for c.endDue && c.conn != nil && !c.stopped() {
			c.active = false
			if c.sleep(nil, time.After(cmp.Or(c.config.IdleTime, defaultIdleTime))); !c.active {
				c.endChanges()
			}
		}
		c.watchingIdle = false
	})
}

// endChanges sends rpc.EndChanges if it is due and possible. The server receives all earlier changes first.
func (c *Client) endChanges() {
	if !c.endDue || c.announcing || c.changers > 0 || c.stopped() {
		return
	}
	files := c.bufferedFiles()
	if !c.announced { // only announce can add files
		maps.DeleteFunc(files, func(h rpc.Handle, _ bool) bool { return !c.buffered[h] })
	}
	if c.buffered, c.endDue = files, false; len(files) > rpc.MaxList {
		return // the release of one of them makes it due again
	}
	c.announced = false
	c.send(&rpc.Request{Op: rpc.EndChanges, Names: slices.Collect(maps.Keys(c.buffered))})
	c.flushSoon()
}
