package client

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/holder"
	"ssi/internal/fuse"
)

// procScanTimeout limits a scan of /proc, which can block on a process that is itself waiting for this client.
const procScanTimeout = 10 * time.Second

// admitRequest checks the lease before a request is served, and keeps the holders of lost locks from changing files.
func (q *request) admitRequest() unix.Errno {
	q.lockEpoch = 0
	// Until the client has opened its root, it cannot correct what the kernel caches of other inodes.
	if q.root == nil && !q.adopted && (q.Op == fuse.Lookup || q.Op == fuse.Readdir) {
		if e := q.wait(q.rootOpened); e != 0 {
			return e
		}
	}
	q.checkLease()
	n := q.target()
	if n == nil || q.ownThreads[q.PID] || q.UID == 0 && q.GID == replayGID || q.priorChange != nil {
		return 0
	}
	if q.fenced && q.dropping > 0 {
		q.dropPagesAfterRead()
	}
	for n.lostPageDrops > 0 && (q.atIOBarrier() || !q.onWBMount() && (q.Op == fuse.Open || q.Op == fuse.Getattr)) {
		if e := q.wait(q.changed.next()); e != 0 { // the kernel still has pages of the lost session
			return e
		}
	}
	if _, lost := q.lostHolders[n]; lost && q.Op == fuse.Open && !q.onWBMount() && q.PID != 0 {
		if e := q.exemptOpener(n); e != 0 {
			return e
		}
	}
	if !q.modifies() && !q.exposesPages(n) {
		return 0
	}
	if q.mutexesInDoubt() {
		return q.awaitMutexOwners()
	}
	return q.checkLocks(n)
}

// target returns the inode that a request on either mount refers to, or nil.
func (q *request) target() *inode {
	if q.onWBMount() {
		return q.wbMount.inodes[q.Node]
	}
	return q.inodes[q.Node]
}

// modifies reports whether a process of this node asks for a change, or for a descriptor that allows changes.
func (q *request) modifies() bool {
	return q.PID != 0 && (q.isChange() || q.Op == fuse.Open && !q.onWBMount() && opensForWrite(q.OpenIn().Flags))
}

// exposesPages reports whether the answer lets every process that has the file open change it without a request.
func (q *request) exposesPages(n *inode) bool {
	return n.exclusive() && (q.atIOBarrier() || q.Op == fuse.Read && q.IO().How&fuse.ReadOwner == 0)
}

// checkLocks fails with EIO if the request would let the holder of a lost lock change a file. It waits while such a
// lock is in doubt.
func (q *request) checkLocks(n *inode) (e unix.Errno) {
	for e == 0 {
		var result verdict
		v := q.group.view(q.Client)
		q.lockEpoch = v.epoch + 1
		if v.overdue {
			result = postpone
		} else if len(v.lost)+len(v.inDoubt) == 0 {
			return 0
		} else if result, e = q.lockVerdict(v, n); e != 0 || q.lockStateChanged() {
			continue
		}
		switch result {
		case allow:
			return 0
		case refuse:
			return unix.EIO
		case postpone:
			e = q.wait(v.changed)
		}
	}
	return e
}

// lockStateChanged reports whether the result of checkLocks is out of date.
func (q *request) lockStateChanged() bool {
	return q.lockEpoch != 0 && !q.waitingSince.IsZero() && q.lockEpoch != q.group.view(q.Client).epoch+1
}

// lockVerdict checks the caller of a modifying request, or the file of a request that exposes pages, against the locks
// that are lost or in doubt.
func (q *request) lockVerdict(v groupView, n *inode) (verdict, unix.Errno) {
	var result verdict
	g, tid := q.group, int(q.PID)
	search := func() error {
		caller, _, err := holder.ProcessOf(tid)
		if err == nil {
			result, err = g.decide(v, caller, func(s []holder.Set) (bool, error) { return holder.Includes(s, tid) })
		}
		return err
	}
	if !q.modifies() {
		file := q.fileID(n)
		search = func() (err error) {
			result, err = q.fileVerdict(v, file, tid)
			return err
		}
	}
	if e := q.scanProc(search); e != 0 {
		return refuse, e
	}
	return result, 0
}

// fileVerdict decides whether a thread may have writable pages of a file. It runs without Client.mu.
//
// The kernel shares a page with every process that maps it. A holder of a lost lock that maps the file gets SIGBUS
// when it next touches the mapping, and until then so would all other processes. It is therefore killed as soon as
// another process needs the file.
func (c *Client) fileVerdict(v groupView, file holder.File, tid int) (verdict, error) {
	canWrite := func(sets []holder.Set) (bool, error) { return holder.CanWrite(sets, file) }
	if result, err := c.group.decide(v, file, canWrite); err != nil || result != refuse {
		return result, err
	}
	if holds, err := holder.Includes(v.lost, tid); holds || err != nil {
		return refuse, err
	}
	pids, err := holder.KillMappers(v.lost, file)
	if err != nil {
		return refuse, err
	}
	if len(pids) > 0 {
		c.config.Log.Warn("killed holders of lost locks that map a file which another process needs", "op", "cfs",
			"mount", c.config.Name, "inode", file.Ino, "pids", pids)
	}
	return c.group.decide(v, file, canWrite)
}

// scanProc runs a search of /proc without Client.mu. After an error the search may still be running.
func (q *request) scanProc(search func() error) unix.Errno {
	timed, stop := context.WithTimeout(context.Background(), procScanTimeout)
	defer stop()
	ctx, finish := context.WithCancelCause(timed)
	q.jobs.Go(func() { finish(search()) })
	if e := q.wait(ctx.Done()); e != 0 {
		return e
	}
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		q.config.Log.Warn("cannot find the holders of locks", "op", "cfs", "mount", q.config.Name, "err", err)
		return unix.EIO
	}
	return 0
}
