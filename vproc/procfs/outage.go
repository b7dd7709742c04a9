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

// lostContact reports whether this node cannot reach a quorum, which it can tell before it is fenced. If so, it
// suspends the nodes that have not answered since the given time.
func (t *tree) lostContact(since time.Time) bool {
	rep, _ := t.fetchOnce(t.ctx, t.table.itself(), &FetchRequest{Path: contactPath})
	lost := unix.Errno(rep.GetErrno()) == errOutage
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

// postpone makes the caller of r wait until the outage ends or the caller is killed. ssi's daemons do not wait.
func (t *tree) postpone(r *fuse.Request) {
	switch uid := r.UID; {
	case !r.HasCaller() || keeper.RoleOf(int(r.PID)) != "":
		r.Error(unix.ETIMEDOUT)
	case r.Op == fuse.Lookup:
		o := object{attr: fuse.Attr{Mode: symlink, Nlink: 1, Size: 1}}
		if r.Node == rootID || r.Node == farDirID {
			o.attr.Mode = dir // for O_NOFOLLOW
		}
		r.Entry(o.entry(t.newInfoID(waitingPlace)))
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
				t.handle(r)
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
