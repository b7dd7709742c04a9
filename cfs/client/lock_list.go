package client

import (
	"context"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/internal/api"
)

// Locks returns the locks that processes of this node hold or wait for. The caller fills in their Mount.
func (c *Client) Locks(ctx context.Context) ([]api.FileLock, error) {
	var all []api.FileLock
	for n, locks := range c.locksByFile() {
		ino, err := c.inodeNumber(ctx, n)
		if err != nil {
			return nil, err
		}
		for _, l := range locks {
			l.Inode = ino
			all = append(all, l)
		}
	}
	return all, nil
}

func (c *Client) locksByFile() map[*inode][]api.FileLock {
	c.mu.Lock()
	defer c.mu.Unlock()
	files := map[*inode][]api.FileLock{}
	add := func(n *inode, l lock.Lock, waiting bool) {
		files[n] = append(files[n], api.FileLock{Waiting: waiting, Start: l.Start, End: l.End,
			PID: l.PID, Write: l.Type == lock.Write, Flock: l.Flock})
	}
	for _, o := range c.opens {
		if files[o.inode] != nil {
			continue
		}
		for _, l := range c.locks.Locks(o.inode.handle) {
			if c.opens[^l.Owner] == nil { // not a reservation: see reserveLock
				add(o.inode, l, false)
			}
		}
	}
	for _, call := range c.calls {
		r := call.request
		if n := c.handles[r.File]; n != nil && r.Op == rpc.SetLock && r.Flags&rpc.Wait != 0 && !call.cancelled {
			add(n, r.Lock, true)
		}
	}
	return files
}

// inodeNumber returns st_ino of a file. A restarted client has to ask the server, and uses a request that needs no
// token, so that listing locks revokes no cache. The result is 0 if the server is too old to report the number.
func (c *Client) inodeNumber(ctx context.Context, n *inode) (uint64, error) {
	c.mu.Lock()
	ino, r := n.attr.Ino, &rpc.Request{Op: rpc.TestLock, File: n.handle, Lock: lock.Lock{Type: lock.Unlock}}
	c.mu.Unlock()
	if ino != 0 {
		return ino, nil
	}
	reply, err := c.callContext(ctx, "list the locks of", r)
	if err != nil || len(reply.Entries) == 0 {
		return 0, err
	}
	return reply.Entries[0].Attr.Ino, nil
}
