package sysv

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// sliceTime is how long a thread waits in the kernel while others of its process want to.
const sliceTime = 10 * time.Millisecond

var errYields = errors.New("yielding to another thread")

// undo has a deputy for each process of another node that has used SEM_UNDO here, until that process has ended.
type undo struct {
	host     *iod.Host
	deputies *deputies
	ctx      context.Context // ends with the role
	end      context.CancelFunc
	wg       sync.WaitGroup
	// inherited has the processes of the previous iod. It is constant after New.
	inherited []*process
	unchecked unchecked

	mu        sync.Mutex
	processes map[processKey]*process
	applying  sync.Map // has the processKey of each process that is in apply
}

// processKey names a process wherever it runs. Its origin has its PID for as long as it lives, if only in a surrogate.
type processKey struct {
	origin id.Node
	pid    int32
}

func (k processKey) marker() string { return fmt.Sprint(api.SysVUndo, k.pid) }

// process is one of these. Its threads take turns, for they share its list.
type process struct {
	key     processKey
	deputy  *deputy
	turn    chan struct{}                           // of capacity 1
	yield   atomic.Pointer[context.CancelCauseFunc] // has who waits in the kernel give up its turn
	node    atomic.Uint32                           // from which it has last called; 0: it has moved since
	watched chan struct{}                           // closed when its origin knows of it
	ended   chan struct{}
}

func newProcess(key processKey, d *deputy) *process {
	return &process{key: key, deputy: d, turn: make(chan struct{}, 1), watched: make(chan struct{}),
		ended: make(chan struct{})}
}

// setNode sets p.node, also for the next iod. The caller has the turn, or holds undo.mu while p is in undo.processes.
func (p *process) setNode(n id.Node) {
	p.node.Store(uint32(n))
	p.deputy.set(fieldNode, int64(n))
}

// run does a job of a process that calls from a node.
func (u *undo) run(ctx context.Context, from id.Node, pid int32, j job) (*Reply, error) {
	p, fresh, err := u.process(from, pid, j.who.EUID)
	if err != nil {
		return nil, err
	} else if fresh {
		<-p.turn
	}
	select {
	case <-p.watched:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	for {
		if j.wait {
			j.waiter.aside.Store(len(p.turn) > 0)
		}
		if err := p.take(ctx, j.wait); err != nil {
			return nil, err
		}
		u.dropTransfer(p.deputy) // the process is running again
		turn, yield := context.WithCancelCause(ctx)
		if j.wait {
			p.yield.Store(&yield)
		}
		reply, err := p.deputy.run(turn, j)
		yield(nil)
		if <-p.turn; !errors.Is(err, errYields) {
			return reply, err
		}
	}
}

// keep serves api.MethodKeepUndo.
func (u *undo) keep(ctx context.Context, of api.Undo) (rest []sys.Adjustment, err error) {
	p, err := u.acquire(ctx, of.PID)
	if err == nil {
		err = p.adjust(func(do sys.Semop) { rest, _ = do.Give(of.All) })
	}
	return rest, err
}

// acquire returns a process that is about to migrate, with its turn.
func (u *undo) acquire(ctx context.Context, pid int32) (*process, error) {
	for {
		p, fresh, err := u.process(u.host.Self, pid, 0) // a refusal would lose the adjustments
		if err != nil {
			return nil, err
		}
		if p.node.Store(0); !fresh {
			if err := p.take(ctx, false); errno.Is(err, errno.Stale) { // a new deputy undoes it at once
				continue
			} else if err != nil {
				return nil, err
			}
		}
		p.setNode(0)
		return p, nil
	}
}

// giveUp serves api.MethodTakeUndo.
func (u *undo) giveUp(ctx context.Context, of api.Undo) (all []sys.Adjustment, err error) {
	err = u.asDeputy(ctx, of.PID, func(do sys.Semop) { all, _ = do.Take() }) // the deputy keeps the rest
	return all, err
}

// list serves api.MethodListUndo, for a process that has arrived on this node.
func (u *undo) list(ctx context.Context, of api.Undo) (all []sys.Adjustment, err error) {
	err = u.asDeputy(ctx, of.PID, func(do sys.Semop) { all, _ = do.List() })
	// Calls on a set that has moved here still go to the deputy.
	return slices.DeleteFunc(all, func(a sys.Adjustment) bool {
		home := call.Home(int32(a.Set))
		return home != 0 && home != u.host.Self
	}), err
}

// asDeputy calls f as the deputy of a process that runs on this node, if it has one.
func (u *undo) asDeputy(ctx context.Context, pid int32, f func(sys.Semop)) error {
	p := u.lookup(pid)
	if p == nil {
		return nil
	}
	if err := p.take(ctx, false); err != nil {
		return err
	}
	p.setNode(u.host.Self)
	return p.adjust(f)
}

func ipcOwner() sys.Identity { return sys.Identity{Caps: 1 << unix.CAP_IPC_OWNER} }

// adjust lets f operate as the deputy, with the right to all sets, and ends the turn that the caller has.
func (p *process) adjust(f func(sys.Semop)) (err error) {
	defer func() { <-p.turn }()
	if err = p.deputy.become(ipcOwner()); err == nil {
		f(p.deputy.semop)
	}
	return err
}

// take waits for the turn; patient is for who is going to wait with it.
func (p *process) take(ctx context.Context, patient bool) error {
	for ; ; patient = false {
		select {
		case p.turn <- struct{}{}:
			return nil
		default:
		}
		if yield := p.yield.Load(); yield != nil && !patient {
			(*yield)(errYields)
		}
		select {
		case p.turn <- struct{}{}:
			return nil
		case <-time.After(sliceTime):
		case <-p.ended:
			return errno.New(errno.Stale, "", 0, "the process has ended")
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// process is that of a PID. Of a fresh one the caller has the turn.
func (u *undo) process(from id.Node, pid int32, user uint32) (p *process, fresh bool, err error) {
	key := processKey{id.PID(pid).Home(), pid}
	if !key.origin.Valid() {
		key.origin = from
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if p = u.processes[key]; p != nil {
		p.setNode(from)
		return p, false, nil
	}
	if u.ctx.Err() != nil {
		return nil, false, errStopping
	}
	d, err := u.deputies.take(user)
	if err != nil {
		return nil, false, err
	}
	if err := os.WriteFile(key.marker(), nil, 0o600); err != nil {
		u.deputies.give(d)
		return nil, false, err
	}
	session, _ := u.host.Session(key.origin)
	p = newProcess(key, d)
	p.turn <- struct{}{}
	p.setNode(from)
	d.assign(key, session)
	u.processes[key] = p
	u.wg.Go(func() { u.follow(p) })
	return p, true, nil
}

// begin has a goroutine call f, unless the role ends.
func (u *undo) begin(f func()) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.ctx.Err() != nil {
		return false
	}
	u.wg.Go(f)
	return true
}

// follow waits for the end of a process, and undoes what it has left.
func (u *undo) follow(p *process) {
	watched := sync.OnceFunc(func() { close(p.watched) })
	adopted := false
	for range retry.Until(u.ctx, time.Millisecond, 100*time.Millisecond) {
		if u.followFromOrigin(p, adopted, watched) {
			return
		}
		adopted = true
		now, _ := u.host.Session(p.key.origin)
		p.deputy.assign(p.key, now) // the process has just been alive, so its origin has not reused the PID
	}
}

// followFromOrigin is one round of follow. A process outlives its surrogate for a moment. An adopted one also
// outlives its origin, and can then migrate; the result is false if it may have. watched is called after the first
// answer.
func (u *undo) followFromOrigin(p *process, adopted bool, watched func()) (ended bool) {
	key, life := p.key, u.host.Life(p.key.origin)
	heard := func(e watchEvent) {
		if watched(); e == watchAlive {
			u.unchecked.remove(p)
		}
	}
	finish := func(bool) {
		nodes := []id.Node{id.Node(p.node.Load())}
		if adopted = adopted || life.Err() != nil; nodes[0] == 0 || adopted {
			nodes, _ = u.host.Members()
		}
		if adopted { // one pass can miss a process that migrates
			nodes = slices.Repeat(nodes, 2)
		}
		for _, n := range nodes {
			alive := false
			if n != key.origin {
				u.awaitEnd(n, &Process{Pid: key.pid, Itself: true}, heard, func(seen bool) { alive = seen })
			}
			if alive && adopted {
				return
			}
		}
		if watched(); u.ctx.Err() == nil && u.takeLastTurn(p) { // else the next iod takes over
			u.apply(p)
			u.unchecked.remove(p)
		}
		ended = true
	}
	watch := &Process{Pid: key.pid}
	if now, _ := u.host.Session(key.origin); now != p.deputy.session() { // its origin may have reused the PID
		marker, err := os.Stat(key.marker())
		if adopted = true; err != nil {
			finish(false)
			return ended
		}
		watch.MinAge = int64(time.Since(marker.ModTime()))
	}
	u.awaitEnd(key.origin, watch, func(e watchEvent) {
		if heard(e); e == watchBroken {
			u.unchecked.add(p)
		}
		adopted = adopted || e == watchUnsure
	}, finish)
	return ended
}

// apply applies the adjustments of a process that has ended, and forgets it. The caller has its turn.
func (u *undo) apply(p *process) {
	u.applying.Store(p.key, nil)
	defer u.applying.Delete(p.key)
	u.mu.Lock()
	delete(u.processes, p.key)
	_ = os.Remove(p.key.marker()) // a stale one only costs a question
	u.mu.Unlock()
	close(p.ended)
	p.deputy.undoAll()
	u.deputies.give(p.deputy)
}

// watchEvent is what a Watch stream reports about a process.
type watchEvent int

const (
	watchAlive  watchEvent = iota
	watchEnded             // the process, its node or this daemon
	watchUnsure            // precedes watchEnded if only a surrogate may have ended
	watchBroken            // the stream has failed, and will be opened again
)

// awaitEnd calls then when a node has a process no longer, or is dead; seen tells that the node had it, and has said
// so. Until that returns, it holds back the calls of that node's programs for a moment; see watched.flush. It calls
// heard after each answer or failure.
func (u *undo) awaitEnd(n id.Node, p *Process, heard func(watchEvent), then func(seen bool)) {
	var once sync.Once
	defer once.Do(func() { then(false) })
	ctx, cancel := context.WithCancel(u.ctx)
	defer cancel()
	defer context.AfterFunc(u.host.Life(n), cancel)()
	seen := false
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		_ = u.host.Transport.Stream(ctx, n, methodWatch, p, func(b []byte) error { // else once more
			var is Process
			if err := proto.Unmarshal(b, &is); err != nil {
				return err
			}
			if is.GetUnsure() {
				heard(watchUnsure)
			}
			if is.GetEnded() {
				heard(watchEnded)
				once.Do(func() { then(seen) })
				cancel()
			} else {
				heard(watchAlive)
			}
			seen = true
			return nil
		})
		if ctx.Err() == nil {
			heard(watchBroken)
		} else {
			heard(watchEnded)
		}
	}
}

func (u *undo) close() {
	u.mu.Lock()
	u.end()
	u.mu.Unlock()
	u.wg.Wait()
}
