package procfs

import (
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

// During a network outage, a request that needs another node waits. A lookup must not, because the kernel holds the
// directory's lock: one invalidation would block all of /proc, and other callers of the same name would be unkillable.
// It returns a private waiting inode instead. The kernel then asks for that inode's attributes or target without the
// lock. This request waits and ends with ESTALE, which makes the kernel resolve the path again.

const (
	// errOutage is the internal result of a query that failed because of an outage.
	errOutage = unix.ENETDOWN
	// contactPath is a query to the node daemon. The reply has errOutage if no quorum answers within contactWait.
	contactPath = infoPath + ".contact"
	contactWait = time.Second
	// recoveryTime is how long a node's silence is attributed to the last outage. It is longer than any lease.
	recoveryTime = 20 * time.Second
	// outagePoll is the interval at which a waiting request checks the outage and its caller.
	outagePoll = 250 * time.Millisecond
	// maxPostponed and maxPostponedUser limit the waiting requests. They do not count toward maxSlow, which
	// /proc/cluster needs.
	maxPostponed, maxPostponedUser = 1024, 256
	// The ID of a waiting inode has kindInfo, waitingPlace as its node, and a serial number as its PID.
	waitingPlace = locksPlace + 1
	// anyNode stands for all other nodes in Table.suspended.
	anyNode id.Node = 0
)

// suspended reports whether an outage separates this node from node n, or n has not answered since a recent one.
func (t *Table) suspended(n id.Node) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.fenced || time.Since(t.lapsed) > recoveryTime {
		return t.fenced
	}
	for other, p := range t.peers {
		if (n == anyNode || n == other) && p.heard.Before(t.lapsed) {
			return true
		}
	}
	return false
}

// quorumSilent reports whether no quorum answers within contactWait, which shows an outage before this node is fenced.
func (t *tree) quorumSilent() bool {
	rep, _ := t.fetchOnce(t.ctx, t.table.itself(), &FetchRequest{Path: contactPath})
	return unix.Errno(rep.GetErrno()) == errOutage
}

// lostContact reports whether an outage explains a failed query. If so, it suspends the nodes that have not answered
// since the given time.
func (t *tree) lostContact(since time.Time) bool {
	lost := t.quorumSilent()
	t.table.mu.Lock()
	defer t.table.mu.Unlock()
	if lost && since.After(t.table.lapsed) {
		t.table.lapsed = since
	}
	return lost || t.table.fenced
}

// fetch is fetchOnce for reads. It returns errOutage during an outage, and repeats a read that a past one may have
// delayed.
func (t *tree) fetch(ctx context.Context, n id.Node, req *FetchRequest) (*FetchReply, unix.Errno) {
	needs, patience := n, 2*fetchWait
	if strings.HasPrefix(req.GetPath(), infoPath+SysV) {
		needs, patience = anyNode, recoveryTime // iod has its own connections, which may recover later
	} else if n == t.table.itself() {
		return t.fetchOnce(ctx, n, req)
	}
	for began := time.Now(); !t.table.suspended(needs); {
		rep, e := t.fetchOnce(ctx, n, req)
		if e == 0 || e == unix.EINTR {
			return rep, e
		}
		if t.lostContact(time.Now()) {
			break
		}
		if e != unix.ETIMEDOUT && needs != anyNode || time.Since(began) > patience {
			return nil, e
		}
		if retry.Pause(ctx, pollRetry) != nil {
			return nil, unix.EINTR
		}
	}
	return nil, errOutage
}

// delaysWrite reports whether a write to node n must wait, given when it was first delayed, if at all. If this node is
// still not fenced after recoveryTime, the quorum is only slow.
func (t *tree) delaysWrite(n id.Node, since time.Time) bool {
	switch {
	case t.table.suspended(n):
		return true
	case since.IsZero():
		return t.quorumSilent()
	}
	// Connections to other nodes may recover later than the quorum.
	return time.Since(since) < recoveryTime && (t.quorumSilent() || !t.fresh.enumerate(t.table.nodes()...)) ||
		t.table.suspended(n)
}

func isWaitingInode(i ident) bool { return i.kind == kindInfo && i.node == waitingPlace }

// mustWait reports whether r is for a waiting inode, or for a file of a suspended node.
func (t *tree) mustWait(r *fuse.Request) bool {
	i := split(r.Node)
	switch {
	case !slices.Contains([]fuse.Op{fuse.Lookup, fuse.Getattr, fuse.Readlink, fuse.Read, fuse.Opendir}, r.Op):
		return false
	case r.Op == fuse.Lookup && r.Node == farDirID:
		if n, ok := t.child(r.Node, i, r.Name); ok {
			i = split(n)
		}
	}
	switch i.kind {
	case kindRemote, kindItem, kindTask, kindFar:
		return i.node != 0 && i.node != t.table.itself() && t.table.suspended(i.node)
	}
	return isWaitingInode(i)
}

// fail answers r with an error, unless an outage may have caused it.
func (t *tree) fail(r *fuse.Request, e unix.Errno) {
	pid, isPID := pidOf(r.Name)
	if e == errOutage || t.mustWait(r) || r.Node == rootID && isPID && t.unsure(pid) {
		t.postpone(r)
		return
	}
	r.Error(e)
}

// listsProcesses reports whether the caller of r is listing processes. Such programs skip a process that they cannot
// read, and are needed during an outage. ps and top do not list /proc if they are given PIDs.
func (t *tree) listsProcesses(r *fuse.Request) bool {
	program := t.programOf(r)
	return slices.Contains([]string{"ps", "top", "pgrep"}, program) || ofServices(program) || t.lists.scans(r.PID)
}

// lookupWaiting answers a lookup with a waiting inode. Its type must make the kernel send a second request within the
// same system call, so that the program never gets a descriptor for it.
func (t *tree) lookupWaiting(r *fuse.Request) {
	o := object{attr: fuse.Attr{Mode: symlink, Nlink: 1, Size: 1}}
	switch flags := t.openFlags(r); {
	case flags&unix.O_PATH != 0: // checks no permissions, so only following a link causes a request
		if flags&unix.O_NOFOLLOW != 0 {
			r.Error(unix.ETIMEDOUT)
			return
		}
	case r.Node == rootID || r.Node == farDirID || flags&unix.O_DIRECTORY != 0:
		o.attr.Mode = dir
	case flags&unix.O_NOFOLLOW != 0 && t.stops(r, r.Name):
		o.attr.Mode = open
	}
	r.Entry(o.entry(t.newInfoID(waitingPlace)))
}

// postpone makes the caller of r wait until the outage ends or the caller is killed. ssi's daemons and programs that
// list processes get ETIMEDOUT instead.
func (t *tree) postpone(r *fuse.Request) { t.postponeThen(r, func() { t.handle(r) }) }

// postponeThen is like postpone, but calls resume to handle r after the wait.
func (t *tree) postponeThen(r *fuse.Request, resume func()) {
	switch uid := r.UID; {
	case !r.HasCaller() || keeper.RoleOf(int(r.PID)) != "" || t.listsProcesses(r):
		r.Error(unix.ETIMEDOUT)
	case r.Op == fuse.Lookup:
		t.lookupWaiting(r)
	case !t.postponed.Take(uid, maxPostponed, maxPostponedUser):
		r.Error(unix.EAGAIN)
	default:
		t.wg.Go(func() {
			defer t.postponed.Give(uid)
			switch {
			case !t.awaitContact(r):
				r.Error(unix.EINTR)
			case isWaitingInode(split(r.Node)):
				r.Error(unix.ESTALE)
			default:
				resume()
			}
		})
	}
}

// awaitContact waits until no node is suspended. It returns false if the caller of r is killed first.
func (t *tree) awaitContact(r *fuse.Request) bool {
	for retry.Pause(t.ctx, outagePoll) == nil && r.CallerWaits() {
		if !t.table.suspended(anyNode) {
			return true
		}
		t.fresh.looked() // keeps the polls going
	}
	return false
}
