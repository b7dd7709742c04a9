package client

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// listSize is how many names are asked for at once. After seekdir(3), which is often followed by a single readdir(3),
// that starts at seekSize and doubles.
const listBatch, seekBatch = 512, 16

// listing is how far a directory has been read.
type listing struct {
	listed   bool   // by the kernel, which keeps that
	reached  uint64 // all names before this offset are in directory.names
	complete bool   // all are
	// The rest of the server's last answer, of which the kernel takes a page at a time.
	buffered    []rpc.Entry
	bufferedAt  uint64
	bufferedEOF bool
	batch       uint64 // how many names were asked for
	generation  uint64 // count what outdates it
}

// edited is called when a name has changed.
func (l *listing) dropBuffered() {
	l.buffered, l.bufferedEOF, l.generation = nil, false, l.generation+1
}

// staleListing is called when another node has changed a name.
func (c *Client) invalidateListing(d *inode) {
	d.dir.dropBuffered()
	if d.dir.listed {
		d.dir.listed = false
		c.markStale(d, ".", 0)
	}
}

// forgetListing is called when any name may have changed.
func (c *Client) forgetListing(d *inode) {
	c.invalidateListing(d)
	d.dir.reached, d.dir.complete, d.dir.misses = 0, false, 0
}

// worthListing reports whether asking for names one by one has cost as much as asking for all would.
func (n *inode) worthListing() bool {
	const bytesPerCall, most = 1024, 4 << 20
	return n.attr.Size <= most && n.dir.misses > 4+int(n.attr.Size/bytesPerCall)
}

// list asks for the names of a held directory from an offset on.
func (q *request) list(d *inode, offset, count uint64) (entries []rpc.Entry, end bool, e unix.Errno) {
	reply, e := q.fetchNames(d, &rpc.Request{Op: rpc.List, File: d.handle, Offset: offset, Length: count})
	if e != 0 {
		return nil, false, e
	}
	entries, end = reply.Entries, reply.Count == 1 || len(reply.Entries) == 0
	if l := &d.dir.listing; offset == l.reached && end {
		l.complete = true
	} else if offset == l.reached {
		l.reached = entries[len(entries)-1].Next
	}
	return entries, end, 0
}

func (q *request) listAll(d *inode) (e unix.Errno) {
	for !d.dir.complete && e == 0 {
		_, _, e = q.list(d, d.dir.reached, listBatch)
	}
	return e
}

func (q *request) readdir(d *inode) unix.Errno {
	if e := q.holdDir(d, token.Read); e != 0 {
		return e
	}
	l, at := &d.dir.listing, q.IO().Offset
	entries, end, generation := l.buffered, l.bufferedEOF, l.generation
	if at != l.bufferedAt || len(entries) == 0 && !end {
		switch at {
		case 0:
			l.batch = listBatch
		case l.bufferedAt:
			l.batch = min(2*l.batch, listBatch)
		default:
			l.batch = seekBatch
		}
		var e unix.Errno
		if entries, end, e = q.list(d, at, l.batch); e != 0 {
			return e
		}
	}
	page := q.Listing()
	for ; len(entries) > 0; entries = entries[1:] {
		e := &entries[0]
		if !page.Add(&fuse.Dirent{Name: e.Name, Node: e.Attr.Ino, Off: e.Next, Type: e.Attr.Mode & unix.S_IFMT}, nil) {
			break
		}
		at = e.Next
	}
	if generation == l.generation {
		l.buffered, l.bufferedAt, l.bufferedEOF = nil, at, end
		if len(entries) > 0 {
			l.buffered = entries
		}
	}
	l.listed, d.hasPages = true, true
	page.Send()
	return 0
}
