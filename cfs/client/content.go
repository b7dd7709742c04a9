package client

import (
	"container/list"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

const (
	// maxContent is the size of the largest file whose content is cached, and maxContents the limit for all files.
	maxContent, maxContents = rpc.MaxData, 32 << 20
	// contentOverhead is the memory that a cached content needs in addition to its data.
	contentOverhead = 128
	// contentTime is how long a content stays cached after its last change. The daemon's memory cannot be reclaimed.
	contentTime = 30 * time.Second
)

// content is all data of a small file, as the server has it once it has applied the log. Writes bypass the page cache,
// so without this copy a node would fetch what it has just written. Prefetched files are kept in the same way.
type content struct {
	data    []byte
	changed time.Time
	element *list.Element // in contentCache.contents
}

// contentCache limits the size and age of the cached contents.
type contentCache struct {
	contents     list.List // of *inode, least recently changed first
	contentBytes int
	expiring     bool // expireContents runs
}

// setContent caches data, which it keeps, as the content of a file whose token this node holds.
func (c *Client) setContent(n *inode, data []byte) {
	if n.content == nil {
		n.content = &content{element: c.contents.PushBack(n)}
		c.contentBytes += contentOverhead
	}
	c.contentBytes += cap(data) - cap(n.content.data)
	n.content.data, n.content.changed = data, time.Now()
	c.contents.MoveToBack(n.content.element)
	for c.contentBytes > maxContents {
		c.dropContent(c.contents.Front().Value.(*inode))
	}
	if !c.expiring {
		c.expiring = true
		c.goLocked(c.expireContents)
	}
}

func (c *Client) dropContent(n *inode) {
	if n.content != nil {
		c.contents.Remove(n.content.element)
		c.contentBytes -= contentOverhead + cap(n.content.data)
		n.content = nil
	}
}

// expireContents drops old contents, and runs while there are any.
func (c *Client) expireContents() {
	for c.contents.Len() > 0 && !c.stopped() {
		oldest := c.contents.Front().Value.(*inode)
		if left := contentTime - time.Since(oldest.content.changed); left > 0 {
			c.sleep(nil, time.After(max(left, time.Second)))
		} else {
			c.dropContent(oldest)
		}
	}
	c.expiring = false
}

// hasContent reports whether the content of a held file is cached.
func (n *inode) hasContent() bool {
	return n.content != nil && uint64(len(n.content.data)) == n.attr.Size
}

// updateContent applies a write to the cached content.
func (c *Client) updateContent(n *inode, offset uint64, written []byte) {
	if n.content == nil || offset+uint64(len(written)) > maxContent {
		c.dropContent(n)
		return
	}
	data := n.content.data
	if hole := int(offset) - len(data); hole > 0 {
		data = append(data, make([]byte, hole)...)
	}
	c.setContent(n, append(data, written[copy(data[offset:], written):]...))
}

// truncateCaches applies a change of size to the cached data of a held file.
func (c *Client) truncateCaches(n *inode, size uint64) {
	old := n.content
	switch c.dropCaches(n); {
	case n.token != token.Write:
	case size == 0:
		c.setContent(n, nil)
	case old != nil && size <= uint64(len(old.data)):
		c.setContent(n, old.data[:size])
	}
}

// storeContent puts the content of a held file into the page cache, before it is opened with these flags. That saves
// the Read, and the Getattr for the atime that a Read causes.
//
// It keeps Client.mu. The kernel needs the locks of the pages, but only an open file can hold one while it waits for
// this client, and the file has none.
func (c *Client) storeContent(n *inode, flags uint32) {
	switch {
	case opensForWrite(flags), flags&unix.O_DIRECT != 0, !n.hasContent(), n.attr.Size == 0:
	case n.opens > 0, n.hasPages, n.backing != 0:
	case !n.fresh, n.revoking, c.fenced, n.unusable():
	case n.sizeStale, n.resizing, n.truncating: // the kernel takes the size from the data
	default:
		n.hasPages, n.pagesEnd, n.padded = true, 0, n.attr.Size%pageSize != 0
		_ = c.kernel.Store(n.id, 0, n.content.data) // otherwise the kernel reads the file
		if n.token != token.Write {
			c.dropContent(n)
		}
	}
}
