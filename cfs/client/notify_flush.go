package client

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// flushEvents serves sys.CFSFlushEvents. The request follows this node's changes to the server, and its reply follows
// the events that the server has gathered.
func (q *request) flushEvents() unix.Errno {
	if _, e := q.call(&rpc.Request{Op: rpc.Statfs, Flags: rpc.FlushEvents}, nil); e != 0 {
		return e
	}
	q.eventsAwaited = q.eventsQueued
	q.flushRequested.wake()
	for awaited := q.eventsAwaited; q.replaying && q.eventsDone < awaited; {
		if e := q.wait(q.eventDone.next()); e != 0 {
			return e
		}
	}
	return unix.ENODATA
}
