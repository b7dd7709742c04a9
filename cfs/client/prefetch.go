package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

const (
	// The initial and maximum number of files that a prefetcher has requested and no program has used yet.
	minWindow, maxWindow = 16, 256
	// maxPrefetchedData is the size of the largest file whose content is prefetched.
	maxPrefetchedData = 60 << 10
	// maxPrefetchedFile is the size of the largest file whose token is prefetched. Its holder may have to write back
	// and drop all pages.
	maxPrefetchedFile = 1 << 20
	// maxSteps limits the entries that one call of advance examines, and maxDepth the directories that it is in.
	maxSteps, maxDepth = 1024, 64
	// prefetcherTime is how long a prefetcher lasts without a correct guess.
	prefetcherTime = 5 * time.Second
)

// prefetcher requests tokens, listings and contents ahead of a program that walks a tree depth first, in the order of
// the listings. It uses the ordinary requests and has no goroutine, so a wrong guess only costs time.
type prefetcher struct {
	want      want
	thread    uint32 // that has started it
	recursive bool   // it enters subdirectories, and continues in the parents that thread has listed
	path      []cursor
	window    int // the limit of unused
	unused    int
	lastUse   time.Time
}

// cursor is a position in listingOrder.order. It wraps around at the end.
type cursor struct {
	dir        *inode
	next, left int
}

// prefetchState is the state of an inode for prefetching.
type prefetchState struct {
	rank       int         // the position in the last listing that had it, from 1
	othersHint rpc.Use     // the use by other nodes according to that listing
	prefetcher *prefetcher // has requested it, and no program has used it since
	fetching   bool        // a prefetcher's Read or List is in flight
	blocked    *prefetcher // waits for the listing of this directory
}

func isDirHandle(h rpc.Handle) bool { return rpc.Type(h) == unix.S_IFDIR }

// at returns the inode of the entry i places after the cursor, or nil.
func (c *Client) at(pos *cursor, i int) *inode {
	order := pos.dir.dir.order
	if i >= pos.left || len(order) == 0 {
		return nil
	}
	return c.handles[order[(pos.next+i)%len(order)]]
}

// advance requests files until the window of p is full, or it needs a listing that has not arrived.
func (c *Client) advance(p *prefetcher) {
	if !c.serving || c.fenced {
		return
	}
	defer c.flushNew(c.status.Messages)
	for steps := 0; steps < maxSteps && len(p.path) > 0 && p.unused < p.window; steps++ {
		pos := &p.path[len(p.path)-1]
		if pos.left <= 0 {
			p.leave()
			continue
		}
		n := c.at(pos, 0)
		enters := n != nil && n.dir != nil && p.recursive && len(p.path) < maxDepth
		if c.prefetch(p, n); enters {
			c.prefetchSiblings(p, pos)
			if n.acquiring || n.fetching {
				n.blocked = p
				return
			}
		}
		if pos.next, pos.left = pos.next+1, pos.left-1; enters && n.token != token.None {
			p.path = append(p.path, cursor{n, 0, len(n.dir.order)})
		}
	}
}

// flushNew sends the queued messages if their count has changed from before.
func (c *Client) flushNew(before uint64) {
	if c.status.Messages != before {
		c.flushSoon()
	}
}

// leave ends the innermost directory.
func (p *prefetcher) leave() {
	d := p.path[len(p.path)-1].dir
	p.path = p.path[:len(p.path)-1]
	if above := d.listedParent(); len(p.path) == 0 && p.recursive && above != nil && above.dir.lister == p.thread {
		p.path = append(p.path, cursor{above, d.rank, len(above.dir.order) - d.rank})
	}
}

// prefetchSiblings requests the directories that follow the cursor, so that their listings arrive in time.
func (c *Client) prefetchSiblings(p *prefetcher, pos *cursor) {
	for i, wanted := 1, p.window/minWindow; i <= maxSkipped && wanted > 0 && p.unused < p.window; i++ {
		if n := c.at(pos, i); n != nil && n.dir != nil {
			c.prefetch(p, n)
			wanted--
		}
	}
}

// prefetch requests what p lacks of n, which may be nil.
func (c *Client) prefetch(p *prefetcher, n *inode) {
	if n == nil || n.prefetcher == p || n.prefetcher != nil && n.prefetcher.want > p.want || !p.suits(n) {
		return
	}
	if c.fetchNext(p, n) {
		n.prefetcher = p
		p.unused++
	}
}

// suits reports whether a program is likely to need n, and a wrong guess would cost other nodes little.
func (p *prefetcher) suits(n *inode) bool {
	disturbed := rpc.Writing
	if p.want == wantWrite {
		disturbed = rpc.Open
	}
	switch {
	case n.gone, n.attr.Nlink == 0, n.revoking, n.opens > 0:
		return false
	case n.dir != nil:
		return p.recursive || p.want == wantAttr
	}
	return p.want != wantNames && n.othersHint&disturbed == 0 && n.attr.Size <= maxPrefetchedFile
}

// fetchNext makes the next request for what p wants of n, and reports whether any is in flight.
func (c *Client) fetchNext(p *prefetcher, n *inode) bool {
	mode := token.Read
	if p.want == wantWrite {
		mode = token.Write
	}
	switch {
	case n.acquiring, n.fetching:
	case n.revoking:
		return false
	case n.token < mode:
		c.acquire(n, mode, 0)
	case !n.fresh:
		return false
	case n.dir != nil && p.recursive && !n.dir.listed && n.dir.buffered == nil:
		c.prefetchListing(n)
	case p.want == wantData && n.lacksContent():
		c.prefetchContent(n)
	default:
		return false
	}
	return true
}

func (n *inode) lacksContent() bool {
	return rpc.Type(n.handle) == unix.S_IFREG && n.attr.Size > 0 && n.attr.Size <= maxPrefetchedData &&
		n.content == nil && !n.hasPages && n.opens == 0 && !n.unusable()
}

// continuePrefetch is called when an Acquire of n was answered with e.
func (c *Client) continuePrefetch(n *inode, e unix.Errno) {
	if p := n.prefetcher; p != nil && e == 0 && !c.fenced {
		before := c.status.Messages
		c.fetchNext(p, n)
		c.flushNew(before)
	}
	c.unblockPrefetcher(n, e)
}

func (c *Client) unblockPrefetcher(n *inode, e unix.Errno) {
	if p := n.blocked; p != nil {
		if n.blocked = nil; e == 0 {
			c.advance(p)
		}
	}
}

// prefetchContent fetches a file into the cache of contents.
func (c *Client) prefetchContent(n *inode) {
	generation, size := n.generation, n.attr.Size
	n.fetching = true
	c.startCall(&rpc.Request{Op: rpc.Read, File: n.handle, Length: size}, func(reply *rpc.Reply) {
		c.status.BytesRead += uint64(len(reply.Data))
		if n.fetching = false; reply.Errno == 0 && n.generation == generation && uint64(len(reply.Data)) == size &&
			!n.hasPages {
			c.setContent(n, reply.Data)
		}
	})
}

// prefetchListing fetches the start of a listing for readdir. Like a request, it pins the token meanwhile.
func (c *Client) prefetchListing(d *inode) {
	l, generation := &d.dir.listing, d.dir.generation
	d.fetching, d.pins, d.dir.pendingCalls = true, d.pins+1, d.dir.pendingCalls+1
	c.startCall(&rpc.Request{Op: rpc.List, File: d.handle, Length: listBatch}, func(reply *rpc.Reply) {
		d.fetching, d.dir.pendingCalls = false, d.dir.pendingCalls-1
		if reply.Errno == 0 {
			c.cacheNames(d, reply.Entries)
			if end := c.noteListed(d, 0, reply); l.generation == generation {
				l.buffered, l.bufferedAt, l.bufferedEOF, l.batch = reply.Entries, 0, end, listBatch
			}
		}
		c.unpinNode(d)
		d.changed.wake()
		c.unblockPrefetcher(d, reply.Errno)
	})
}

// awaitPrefetchedListing waits for a listing of the held directory d that is in flight.
func (q *request) awaitPrefetchedListing(d *inode) unix.Errno {
	for d.fetching {
		if e := q.wait(d.changed.next()); e != 0 {
			return e
		}
	}
	return q.checkSession()
}
