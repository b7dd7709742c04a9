package sysv

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/iod"
	"ssi/internal/api"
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

	mu        sync.Mutex
	processes map[processKey]*process
}

// processKey names a process wherever it runs. Its origin has its PID for as long as it lives, if only in a surrogate.
type processKey struct {
	origin id.Node
	pid    int32
}

func (k processKey) marker() string { return fmt.Sprint(api.SysVUndo, k.pid) }

// process is one of these. Its threads take turns, for they share its list.
type process struct {
	deputy  *deputy
	turn    chan struct{}                           // of capacity 1
	yield   atomic.Pointer[context.CancelCauseFunc] // has who waits in the kernel give up its turn
	node    atomic.Uint32                           // from which it has last called; 0: it has moved since
	watched chan struct{}                           // closed when its origin knows of it
	ended   chan struct{}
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
	for {
		p, fresh, err := u.process(u.host.Self, of.PID, 0) // a refusal would lose the adjustments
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
		err = p.adjust(func(do sys.Semop) { rest, _ = do.Give(of.All) })
		return rest, err
	}
}

// giveUp serves api.MethodTakeUndo.
func (u *undo) giveUp(ctx context.Context, of api.Undo) (all []sys.Adjustment, err error) {
	err = u.asDeputy(ctx, of.PID, u.host.Self, func(do sys.Semop) { all, _ = do.Take() }) // the deputy keeps the rest
	return all, err
}

// list serves api.MethodListUndo, for a process that has arrived on this node.
func (u *undo) list(ctx context.Context, of api.Undo) (all []sys.Adjustment, err error) {
	err = u.asDeputy(ctx, of.PID, u.host.Self, func(do sys.Semop) { all, _ = do.List() })
	return all, err
}

// clear serves api.MethodClearUndo.
func (u *undo) clear(ctx context.Context, of api.Undo) (none struct{}, failed error) {
	err := u.asDeputy(ctx, of.PID, 0, func(do sys.Semop) { failed = do.Clear(of.All) })
	return none, errors.Join(err, failed)
}

// asDeputy calls f as the deputy of a process, if it has one. node is where the process runs, or 0 if that is unknown.
func (u *undo) asDeputy(ctx context.Context, pid int32, node id.Node, f func(sys.Semop)) error {
	u.mu.Lock()
	p := u.processes[processKey{id.PID(pid).Home(), pid}]
	if u.mu.Unlock(); p == nil {
		return nil
	}
	if err := p.take(ctx, false); err != nil {
		return err
	}
	p.node.Store(uint32(node))
	return p.adjust(f)
}

// adjust lets f operate as the deputy, with the right to all sets, and ends the turn that the caller has.
func (p *process) adjust(f func(sys.Semop)) (err error) {
	defer func() { <-p.turn }()
	p.deputy.do(func() {
		if err = p.deputy.become(sys.Identity{Caps: 1 << unix.CAP_IPC_OWNER}); err == nil {
			f(sys.OwnSemop)
		}
	})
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
		p.node.Store(uint32(from))
		return p, false, nil
	}
	if u.ctx.Err() != nil {
		return nil, false, errno.New(errno.Unavailable, "", 0, "iod is stopping")
	}
	d, err := u.deputies.take(user)
	if err != nil {
		return nil, false, err
	}
	if err := os.WriteFile(key.marker(), nil, 0o600); err != nil {
		u.deputies.give(d)
		return nil, false, err
	}
	p = &process{deputy: d, turn: make(chan struct{}, 1), watched: make(chan struct{}), ended: make(chan struct{})}
	p.turn <- struct{}{}
	p.node.Store(uint32(from))
	u.processes[key] = p
	u.wg.Go(func() { u.follow(key, p) })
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

// follow waits for the end of a process, and undoes what it has left. A process outlives its origin if it runs
// elsewhere, and its surrogate for a moment.
func (u *undo) follow(key processKey, p *process) {
	life, watched := u.host.Life(key.origin), sync.OnceFunc(func() { close(p.watched) })
	u.awaitEnd(key.origin, &Process{Pid: key.pid}, watched, func(bool) {
		nodes := []id.Node{id.Node(p.node.Load())}
		if nodes[0] == 0 || life.Err() != nil {
			nodes, _ = u.host.Members()
		}
		for _, n := range nodes {
			if n != key.origin {
				u.awaitEnd(n, &Process{Pid: key.pid, Itself: true}, watched, func(bool) {})
			}
		}
		watched()
		u.mu.Lock()
		delete(u.processes, key)
		_ = os.Remove(key.marker()) // a stale one only costs a question
		u.mu.Unlock()
		_ = p.take(context.Background(), false) // for good; nothing ends this wait
		close(p.ended)
		p.deputy.do(undoAll)
		u.deputies.give(p.deputy)
	})
}

// awaitEnd calls then when a node has a process no longer, or is dead; seen tells that the node had it, and has said
// so. Until that returns, it holds back the calls of that node's programs for a moment; see watched.flush.
func (u *undo) awaitEnd(n id.Node, p *Process, watched func(), then func(seen bool)) {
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
			if watched(); is.GetEnded() {
				once.Do(func() { then(seen) })
				cancel()
			}
			seen = true
			return nil
		})
		watched() // who waits for that has waited enough
	}
}

func (u *undo) close() {
	u.mu.Lock()
	u.end()
	u.mu.Unlock()
	u.wg.Wait()
}
