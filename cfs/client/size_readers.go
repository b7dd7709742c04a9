package client

import (
	"slices"
	"time"

	"ssi/internal/fuse"
)

const (
	// maxReaders is the maximum number of reading threads that are tracked for one file.
	maxReaders = 32
	// trackTime is how long after the last grace period the readers of a file are still tracked.
	trackTime = time.Minute
	// maxTrackingWaits is how many requests may wait for the server because of tracking while nothing is read.
	maxTrackingWaits = 8
)

// readerState protects read(2) from the zeros that pad the last page of a file. A reader takes the page first and the
// size afterwards (filemap_read in mm/filemap.c). If the page is invalidated and the file grows in between, it returns
// the padding as data. So growth waits for a grace period.
//
// The first grace period of a file covers all threads. From then on its attributes are not cached while it is open for
// reading, so that each thread that reads up to its end sends a Getattr, and only those threads are covered.
type readerState struct {
	padded        bool      // a reader may have a page that extends beyond the end of the file
	trackedFrom   time.Time // the last grace period; zero if readers is incomplete
	readers       []uint32
	trackingWaits int // see noteTrackingCost
}

// readsPages reports whether an open file reads through the page cache.
func (n *inode) readsPages() bool { return n.opens > n.writers || n.wb != nil }

// tracksReaders reports whether the kernel must not cache the attributes.
func (n *inode) tracksReaders() bool { return !n.trackedFrom.IsZero() && n.readsPages() }

// noteReader notes the thread of a request that may be about to read.
func (q *request) noteReader(n *inode) {
	switch {
	case n.trackedFrom.IsZero(), q.Op == fuse.Getattr && !n.readsPages():
	case len(n.readers) == maxReaders || time.Since(n.trackedFrom) > trackTime:
		n.trackedFrom, n.readers = time.Time{}, nil
	case !slices.Contains(n.readers, q.PID):
		n.readers = append(n.readers, q.PID)
	}
}

// noteTrackingCost is called when a Getattr waits for the server. If the file is open for reading but is not being
// read, it ends tracking, which would make each open(2) of a writer wait.
func (n *inode) noteTrackingCost() {
	if !n.tracksReaders() || n.padded {
		n.trackingWaits = 0
	} else if n.trackingWaits++; n.trackingWaits >= maxTrackingWaits {
		n.trackedFrom, n.readers = time.Time{}, nil
	}
}

// awaitReaders waits until no thread is about to use a padded page that was invalidated. It releases Client.mu.
func (c *Client) awaitReaders(n *inode) {
	if !n.readsPages() {
		return
	}
	tracked, readers := !n.trackedFrom.IsZero(), slices.Clone(n.readers)
	n.trackedFrom, n.trackingWaits = time.Now(), 0
	c.invalidateAttr(n)
	c.unlocked(func() {
		if !tracked {
			readers = c.allThreads()
		}
		c.awaitProgress(readers)
	})
}
