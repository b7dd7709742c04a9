package procfs

import (
	"context"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/rate"
)

const (
	// readers is how many goroutines read requests.
	readers = 2
	// maxSlow is how many requests may wait for other nodes at once, and
	// maxSlowUser how many of them one user other than root may have.
	maxSlow     = 256
	maxSlowUser = 64
	// always is for what lasts as long as the mount.
	always = 100 * 365 * 24 * time.Hour
)

// tree is the file system: it answers the requests of the kernel.
type tree struct {
	conn  *fuse.Conn
	table *Table
	fresh *refresher
	peers Peers
	link  *Link           // may be nil
	real  *os.File        // the plain proc(5) of this node
	bound map[string]bool // its directories that are bind mounts in the view
	ids   ownID           // who this process is

	answers    answers
	callers    callers
	clocks     *clocks
	lists      listings
	transits   transitNotes
	walkers    walkers
	threads    threads
	far        atomic.Bool   // somebody looked below /cluster
	sysvSerial atomic.Uint32 // see sysvChild
	wg         sync.WaitGroup
	ctx        context.Context // of the requests that wait

	slow      rate.Quota // requests that wait, by user
	postponed rate.Quota // requests that wait for the end of an outage

	mu        sync.Mutex
	statics   map[uint64]string // names of kindStatic
	hereNames map[uint16]string // see nameOf
	settled   map[id.PID]bool   // see place.go
	forget    map[id.PID]bool   // whose names the kernel is to forget; see forgetter
	wake      chan struct{}     // of capacity 1: there are some
	held      *stale            // not nil: what to tell later
}

func newTree(ctx context.Context, conn *fuse.Conn, table *Table, peers Peers, real *os.File, bound []string) *tree {
	t := &tree{
		conn: conn, table: table, peers: peers, real: real, bound: map[string]bool{}, ids: ownIDs(real), ctx: ctx,
		answers: newAnswers(), lists: newListings(), clocks: newClocks(real),
		statics: map[uint64]string{}, hereNames: map[uint16]string{}, settled: map[id.PID]bool{},
		forget: map[id.PID]bool{}, wake: make(chan struct{}, 1),
	}
	for _, name := range bound {
		t.bound[name] = true
	}
	return t
}

// handle answers a request, or leaves that to a goroutine that wg counts.
func (t *tree) handle(r *fuse.Request) {
	if t.mustWait(r) {
		t.postpone(r)
		return
	}
	if isCorrected(split(r.Node)) && (r.Op == fuse.Getattr || r.Op == fuse.Read) {
		t.serveCorrected(r, r.Node)
		return
	}
	switch r.Op {
	case fuse.Lookup:
		t.lookup(r)
	case fuse.Getattr:
		t.getattr(r)
	case fuse.Readlink:
		t.readlink(r)
	case fuse.Read:
		t.read(r)
	case fuse.Opendir:
		if r.Node == rootID {
			t.noteClocks(r)
		}
		t.opendir(r)
	case fuse.Readdir, fuse.ReaddirPlus:
		t.readdir(r)
	case fuse.Releasedir:
		t.lists.drop(r.CloseIn().Handle)
		r.Error(0)
	case fuse.Statfs:
		r.Statfs(&unix.Statfs_t{Bsize: 4096, Frsize: 4096, Namelen: 255})
	case fuse.Setattr:
		t.setattr(r)
	case fuse.Write:
		t.write(r, time.Time{})
	default:
		r.Error(unix.ENOSYS)
	}
}

// wait runs f, which answers r, in a goroutine of its own.
func (t *tree) wait(r *fuse.Request, f func(ctx context.Context)) {
	if !t.tryWait(r, f) {
		r.Error(unix.EAGAIN)
	}
}

// tryWait is like wait, but does nothing and returns false if too many requests are waiting.
func (t *tree) tryWait(r *fuse.Request, f func(ctx context.Context)) bool {
	uid := r.UID
	if !t.slow.Take(uid, maxSlow, maxSlowUser) {
		return false
	}
	ctx := r.Context(t.ctx)
	t.wg.Go(func() {
		defer t.slow.Give(uid)
		f(ctx)
	})
	return true
}

// hold makes tell wait: before requests are answered, the kernel may wait for them
// with the pages locked that it is to drop.
func (t *tree) hold() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held = &stale{}
}

// release tells what was held back.
func (t *tree) release() {
	t.mu.Lock()
	s := t.held
	t.held = nil
	t.mu.Unlock()
	if s != nil {
		t.tell(*s)
	}
}

// tell tells the kernel what it must not believe any more: files at once, names
// by and by, since a listing that waits for this may hold the lock of the directory.
func (t *tree) tell(s stale) {
	t.mu.Lock()
	if h := t.held; h != nil {
		h.gone, h.changed = append(h.gone, s.gone...), append(h.changed, s.changed...)
		t.mu.Unlock()
		return
	}
	t.mu.Unlock()
	for _, c := range s.changed {
		i := processID(c.node, c.pid)
		for f, changed := range c.files {
			if !changed {
				continue
			}
			_ = t.conn.Invalidate(i.remote(f, 0), f != fileDir) // fails only when the mount is gone
			if t.far.Load() {
				i := i
				i.far = true
				_ = t.conn.Invalidate(i.remote(f, 0), f != fileDir)
			}
		}
	}
	if len(s.gone) == 0 {
		return
	}
	t.forgetNames(s.gone)
}

// forgetNames has the forgetter make the kernel forget the names of processes.
func (t *tree) forgetNames(gone []*process) {
	t.mu.Lock()
	for _, q := range gone {
		t.forget[q.pid] = true
	}
	t.mu.Unlock()
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

// forgetter makes the kernel forget names until ctx ends. After a take-over it
// begins with the names of the processes of other nodes that the table does not have: the dead
// server may have told them. (Of a node that left meanwhile, the kernel believes them up to attrTTL.)
func (t *tree) forgetter(ctx context.Context, takeover bool) {
	if takeover {
		t.forgetAll(ctx)
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		}
		t.mu.Lock()
		pids := t.forget
		t.forget = map[id.PID]bool{}
		t.mu.Unlock()
		for pid := range pids {
			if ctx.Err() != nil {
				return
			}
			_ = t.conn.InvalidateEntry(rootID, pidName(pid))
		}
	}
}

func (t *tree) forgetAll(ctx context.Context) {
	for _, n := range t.table.nodes() {
		for pid, end := n.Window(); pid < end && ctx.Err() == nil; pid++ {
			if t.table.find(pid) == nil {
				_ = t.conn.InvalidateEntry(rootID, pidName(pid))
			}
		}
	}
}
