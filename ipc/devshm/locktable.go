package devshm

import (
	"context"
	"errors"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/cfs/lock"
	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/rate"
)

const (
	// maxWaiters is the maximum number of requests that wait for locks on one file.
	maxWaiters = 4096
	// servicePoll is the interval at which a request is retried while a service holds the lock on the tmpfs.
	servicePoll = 20 * time.Millisecond
	// errSuperseded rejects a request with an outdated Request.Epoch. A sender that still waits sends it again.
	errSuperseded = unix.ERESTART
)

// lockTable holds the locks of all nodes on the files of this node. Their union is also held on the tmpfs file, so
// that they conflict with the locks of services, which do not pass through FUSE.
type lockTable struct {
	session func(id.Node) (iod.Session, bool)
	// withFile calls use with a descriptor of the tmpfs file. The descriptor stays open while use returns true.
	withFile func(node uint64, use func(fd int) (locked bool)) error

	mu      sync.Mutex
	table   *lock.Table
	saved   *journal.Table
	locked  map[uint64]bool // files that have locks
	peers   map[id.Node]lockPeer
	waiters map[uint64][]*lockRequest // by file, oldest first
}

type lockPeer struct {
	session iod.Session
	epoch   uint64 // highest Request.Epoch seen
}

// savedLock is the journal record of a lock.
type savedLock struct {
	lock.Lock
	Session iod.Session
}

// lockRequest asks to set or remove a lock.
type lockRequest struct {
	lock.Lock
	tag, epoch uint64
	uid        uint32 // the user to charge
	wait       bool
	original   uint32        // for a reservation, the PID in the lock that it duplicates
	result     chan error    // receives exactly one value
	poll       chan struct{} // receives when only a service blocks the request
}

func (r *lockRequest) waiter() lock.Waiter { return lock.Waiter{Node: r.Node, Tag: r.tag} }

func tableKey(node uint64) string { return strconv.FormatUint(node, 16) }

// restore loads the locks that the previous daemon saved.
func (t *lockTable) restore(saved *journal.Table) error {
	t.table, t.saved, t.locked = lock.New(), saved, map[uint64]bool{}
	t.peers, t.waiters = map[id.Node]lockPeer{}, map[uint64][]*lockRequest{}
	all, err := loadRecords[savedLock](saved)
	for node, locks := range all {
		for _, l := range locks {
			t.table.Force(tableKey(node), l.Lock)
			t.locked[node], t.peers[l.Node] = true, lockPeer{session: l.Session}
		}
		t.update(node, func(int) {})
	}
	return err
}

// list returns the locks on a file.
func (t *lockTable) list(node uint64) []lock.Lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.table.Locks(tableKey(node))
}

// each calls f for every lock and every waiting request.
func (t *lockTable) each(f func(node uint64, l lock.Lock, waiting bool)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for node := range t.locked {
		for _, l := range t.table.Locks(tableKey(node)) {
			f(node, l, false)
		}
	}
	for node, requests := range t.waiters {
		for _, r := range requests {
			f(node, r.Lock, true)
		}
	}
}

// test returns a lock that conflicts with l, or one of type lock.Unlock.
func (t *lockTable) test(node uint64, l lock.Lock) (found lock.Lock, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if other, conflict := t.table.Test(tableKey(node), l); conflict {
		return other, nil
	}
	unopened := t.withFile(node, func(fd int) bool {
		found, err = testNative(fd, l)
		return t.locked[node]
	})
	return found, errors.Join(unopened, err)
}

// set executes a request. It calls blocking before it waits, and returns EINTR if ctx ends first.
func (t *lockTable) set(ctx context.Context, node uint64, r *lockRequest, blocking func()) error {
	r.result, r.poll = make(chan error, 1), make(chan struct{}, 1)
	if t.submit(node, r); len(r.result) == 0 {
		blocking()
	}
	var due <-chan time.Time
	for {
		select {
		case err := <-r.result:
			return err
		case <-r.poll:
			due = time.After(servicePoll)
		case <-due:
			t.mu.Lock()
			t.update(node, func(int) {})
			t.mu.Unlock()
		case <-ctx.Done():
			t.interrupt(node, func(w *lockRequest) bool { return w == r })
			return <-r.result
		}
	}
}

func (t *lockTable) submit(node uint64, r *lockRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.admit(r.Node, r.epoch) {
		r.result <- errSuperseded
		return
	}
	if !t.update(node, func(fd int) {
		if handled, err := t.duplicate(node, r); handled {
			r.result <- err
			return
		}
		switch err := t.apply(fd, node, r.Lock, r.uid); {
		case !r.wait || !errors.Is(err, unix.EAGAIN):
			r.result <- err
		case !t.mayWait(node, r.uid):
			r.result <- unix.ENOLCK
		default:
			t.waiters[node] = append(t.waiters[node], r)
		}
	}) {
		r.result <- unix.ENOLCK
	}
}

// mayWait reports whether a user's share allows another waiter on a file.
func (t *lockTable) mayWait(node uint64, uid uint32) bool {
	own := 0
	for _, r := range t.waiters[node] {
		if r.uid == uid {
			own++
		}
	}
	var shares rate.Shares
	shares.AddN(uid, own)
	shares.AddN(0, len(t.waiters[node])-own)
	return shares.Allows(uid, maxWaiters)
}

// interrupt ends the waiting requests that match with EINTR.
func (t *lockTable) interrupt(node uint64, match func(*lockRequest) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.finish(node, func(r *lockRequest) (bool, error) { return match(r), unix.EINTR })
}

// finish answers and removes the waiting requests for which decide reports done.
func (t *lockTable) finish(node uint64, decide func(*lockRequest) (done bool, result error)) {
	t.waiters[node] = slices.DeleteFunc(t.waiters[node], func(r *lockRequest) bool {
		done, result := decide(r)
		if done {
			t.table.Cancel(r.waiter())
			r.result <- result
		}
		return done
	})
	if len(t.waiters[node]) == 0 {
		delete(t.waiters, node)
	}
}

// admit reports whether a request of node n is current. A new epoch ends the waiting requests of older ones.
func (t *lockTable) admit(n id.Node, epoch uint64) bool {
	t.expirePeer(n)
	peer, seen := t.peers[n]
	if !seen || epoch > peer.epoch {
		t.dismiss(n)
		session, _ := t.session(n) // requests arrive only once the membership is known
		t.peers[n] = lockPeer{session, epoch}
	}
	return epoch >= peer.epoch
}

// dismiss ends the waiting requests of node n.
func (t *lockTable) dismiss(n id.Node) {
	for node := range t.waiters {
		t.finish(node, func(r *lockRequest) (bool, error) { return r.Node == n, errSuperseded })
	}
}

// expire removes the locks of nodes that were declared dead.
func (t *lockTable) expire() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for n := range t.peers {
		t.expirePeer(n)
	}
}

func (t *lockTable) expirePeer(n id.Node) {
	peer, seen := t.peers[n]
	if now, known := t.session(n); !seen || !known || now == peer.session {
		return
	}
	t.dismiss(n)
	for node := range t.locked {
		t.update(node, func(fd int) {
			for _, l := range t.table.Locks(tableKey(node)) {
				if l.Node == n {
					l.Type, l.Start, l.End = lock.Unlock, 0, math.MaxInt64
					_ = t.apply(fd, node, l, 0) // a record that remains in the journal expires again
				}
			}
		})
	}
	delete(t.peers, n)
}

// update calls change and then grants the waiting requests that have become possible. It reports whether the file
// could be opened. The lock.Table knows the waiters only between updates, to detect deadlocks: it would otherwise
// grant them without regard to the locks of services.
func (t *lockTable) update(node uint64, change func(fd int)) bool {
	err := t.withFile(node, func(fd int) bool {
		for _, r := range t.waiters[node] {
			t.table.Cancel(r.waiter())
		}
		change(fd)
		for before := 0; before != len(t.waiters[node]); { // a granted downgrade can unblock an older request
			before = len(t.waiters[node])
			t.finish(node, func(r *lockRequest) (bool, error) {
				err := t.apply(fd, node, r.Lock, r.uid)
				return !errors.Is(err, unix.EAGAIN), err
			})
		}
		t.finish(node, func(r *lockRequest) (bool, error) {
			err := t.enqueue(node, r)
			return err != nil, err
		})
		return t.locked[node]
	})
	if err != nil {
		t.finish(node, func(*lockRequest) (bool, error) { return true, unix.ENOLCK })
	}
	return err == nil
}

// enqueue prepares a blocked request for waiting.
func (t *lockTable) enqueue(node uint64, r *lockRequest) error {
	if _, conflict := t.table.Test(tableKey(node), r.Lock); !conflict {
		select {
		case r.poll <- struct{}{}:
		default:
		}
	} else if !r.Flock {
		if _, _, err := t.table.WaitAs(r.uid, tableKey(node), r.Lock, r.tag); errors.Is(err, lock.ErrDeadlock) {
			return unix.EDEADLK
		} else if err != nil {
			return unix.ENOLCK
		}
	}
	return nil
}

// apply sets or removes a lock on the tmpfs, in the table and in the journal. A conflict is EAGAIN. If the daemon is
// killed in between, the request is sent again.
func (t *lockTable) apply(fd int, node uint64, l lock.Lock, uid uint32) (err error) {
	key := tableKey(node)
	if _, conflict := t.table.Test(key, l); conflict {
		err = unix.EAGAIN
	} else if !t.table.Fits(uid, key, l) { // first, because a downgrade on the tmpfs cannot be undone
		return unix.ENOLCK
	} else if l.Type != lock.Unlock {
		err = setNative(fd, l)
	}
	if err != nil {
		converts := func(old lock.Lock) bool { return old.Flock && old.Node == l.Node && old.Owner == l.Owner }
		if !l.Flock || !slices.ContainsFunc(t.table.Locks(key), converts) {
			return err
		}
		l.Type = lock.Unlock // a failed conversion drops the old lock: flock(2)
	}
	_, refused := t.table.SetAs(uid, key, l)
	locks := t.table.Locks(key)
	if errors.Join(refused, t.save(node, locks), trimNative(fd, l, locks)) != nil {
		return unix.ENOLCK
	}
	return err
}

func (t *lockTable) save(node uint64, locks []lock.Lock) error {
	records := make([]savedLock, len(locks))
	for i, l := range locks {
		records[i] = savedLock{l, t.peers[l.Node].session}
	}
	if t.locked[node] = true; len(locks) == 0 {
		delete(t.locked, node)
	}
	return saveRecords(t.saved, node, records)
}
