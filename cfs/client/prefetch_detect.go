package client

import (
	"time"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// want is what a program needs of each file of a directory.
type want uint8

const (
	wantNames want = iota // the listings of subdirectories, as for find(1)
	wantAttr              // read tokens, as for ls -l
	wantData              // read tokens and contents, as for grep -r
	wantWrite             // write tokens, as for rm -r and chmod -R
)

const (
	// maxOrder is the number of entries at the start of a directory that can be prefetched.
	maxOrder = 1 << 17
	// maxSkipped is how many entries of another type may lie between two files that count as consecutive.
	maxSkipped = 64
)

// listingOrder detects programs that work through the entries of a directory. It holds only hints, and may be stale.
type listingOrder struct {
	order     []rpc.Handle                             // the entries as the server last listed them
	orderNext uint64                                   // the offset after the last of them
	lister    uint32                                   // the thread that last read the listing
	missed    [wantWrite + 1]struct{ count, last int } // last is a value of prefetchState.rank
}

// recordOrder records entries that were listed from offset.
func (c *Client) recordOrder(d *inode, offset uint64, entries []rpc.Entry) {
	o := &d.dir.listingOrder
	if offset == 0 {
		*o = listingOrder{lister: o.lister}
	} else if offset != o.orderNext || len(o.order) >= maxOrder {
		return
	}
	for i := range entries {
		e := &entries[i]
		if n := c.handles[e.File]; n != nil {
			o.order = append(o.order, n.handle)
			n.rank, n.othersHint = len(o.order), e.Others
		}
		o.orderNext = e.Next
	}
}

// listedParent returns the directory in whose listing a program has seen n, or nil.
func (n *inode) listedParent() *inode {
	if d := n.parent; d != nil && d.dir.lister != 0 && n.rank > 0 && n.rank <= len(d.dir.order) &&
		d.dir.order[n.rank-1] == n.handle {
		return d
	}
	return nil
}

// follows reports whether n is the first directory, or the first other file, after the entry with the rank previous.
func (o *listingOrder) follows(n *inode, previous int) bool {
	if previous == 0 || n.rank <= previous || n.rank-previous > maxSkipped {
		return false
	}
	for _, h := range o.order[previous : n.rank-1] {
		if isDirHandle(h) == (n.dir != nil) {
			return false
		}
	}
	return true
}

// wanted returns what the request shows its program to want of a file for which it needs a token.
func (q *request) wanted(mode token.Mode) want {
	switch {
	case mode == token.Write && (q.Op == fuse.Unlink || q.Op == fuse.Setattr):
		return wantWrite
	case q.Op == fuse.Open:
		return wantData
	}
	return wantAttr
}

// noteTokenMiss is called when the request has to acquire a token.
func (q *request) noteTokenMiss(n *inode, mode token.Mode) {
	switch {
	case n.dir != nil || n.opens > 0:
	case mode == token.Read:
		q.noteMiss(n, wantAttr)
	case q.wanted(mode) == wantWrite:
		q.noteMiss(n, wantWrite)
	}
}

// noteMiss is called when the request has to ask the server for something. It starts a prefetcher after two misses
// in the order of a listing. Many misses in another order start one that stays within the directory.
func (q *request) noteMiss(n *inode, w want) {
	d := n.listedParent()
	if d == nil || d.dir.missed[w].last == n.rank {
		return
	}
	missed, size := &d.dir.missed[w], len(d.dir.order)
	inOrder := d.dir.follows(n, missed.last)
	missed.count, missed.last = missed.count+1, n.rank
	if !inOrder && (w == wantNames || missed.count < min(4+size/8, 32)) {
		return
	}
	missed.count = 0
	p := &prefetcher{want: w, thread: q.PID, window: minWindow, lastUse: time.Now(),
		path: []cursor{{d, n.rank, size - 1}}}
	if inOrder {
		above := d.listedParent()
		p.path[0].left = size - n.rank
		p.recursive = d.dir.lister == q.PID && (w == wantNames || above != nil && above.dir.lister == q.PID)
	}
	q.advance(p)
}

// notePrefetchedUse is called when the request needs a token. Each correct guess earns two more.
func (q *request) notePrefetchedUse(n *inode, mode token.Mode) {
	p := n.prefetcher
	if p == nil || n.dir == nil && q.wanted(mode) < p.want || n.dir != nil && p.recursive && q.Op != fuse.Readdir {
		return
	}
	n.prefetcher = nil
	if time.Since(p.lastUse) > prefetcherTime {
		p.path = nil
	}
	p.unused, p.window, p.lastUse = p.unused-1, min(p.window+1, maxWindow), time.Now()
	if p.unused <= p.window-p.window/4 { // requests are cheaper in batches
		q.advance(p)
	}
}
