package sysv

import (
	"context"
	"errors"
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

var errYields = errors.New("another thread has its turn")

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

// process is one of these. Its threads take turns, for they share its list.
type process struct {
	deputy  *deputy
	turn    chan struct{}                           // of capacity 1
	yield   atomic.Pointer[context.CancelCauseFunc] // has who waits in the kernel give up its turn
	node    atomic.Uint32                           // from which it has last called
	watched chan struct{}                           // closed when its origin knows of it
	ended   chan struct{}
}

// run does a job of a process that calls from a node.
func (u *undo) run(ctx context.Context, from id.Node, pid int32, j job) (*Reply, error) {
	p, err := u.process(from, pid)
	if err != nil {
		return nil, err
	}
	select {
	case <-p.watched:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	for {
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

// held serves api.MethodHeldSemaphore.
func (u *undo) held(ctx context.Context, is api.HeldSemaphore) (api.HeldSemaphore, error) {
	u.mu.Lock()
	p := u.processes[processKey{id.PID(is.PID).Home(), is.PID}]
	if u.mu.Unlock(); p == nil {
		return is, nil
	}
	if err := p.take(ctx, false); err != nil {
		return is, err
	}
	defer func() { <-p.turn }()
	probes := sys.UndoProbes()
	var err error
	p.deputy.do(func() {
		if err = p.deputy.become(sys.Identity{Caps: 1 << unix.CAP_IPC_OWNER}); err != nil {
			return
		}
		for _, probe := range probes {
			args := [6]uint64{uint64(probe.ID), 0, uint64(len(probe.Operations) / operationSize)}
			if system(unix.SYS_SEMOP, args, 1, probe.Operations) == -int64(unix.ERANGE) {
				is.ID = int32(probe.ID)
			}
		}
	})
	return is, err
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

func (u *undo) process(from id.Node, pid int32) (*process, error) {
	key := processKey{id.PID(pid).Home(), pid}
	if !key.origin.Valid() {
		key.origin = from
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	p := u.processes[key]
	if p == nil {
		if u.ctx.Err() != nil {
			return nil, errno.New(errno.Unavailable, "", 0, "the role iod ends")
		}
		d, err := u.deputies.take()
		if err != nil {
			return nil, err
		}
		p = &process{deputy: d, turn: make(chan struct{}, 1), watched: make(chan struct{}), ended: make(chan struct{})}
		p.node.Store(uint32(from))
		u.processes[key] = p
		u.wg.Go(func() { u.follow(key, p) })
	}
	p.node.Store(uint32(from))
	return p, nil
}

// follow waits for the end of a process, and undoes what it has left. A process outlives its origin if it runs
// elsewhere, and its surrogate for a moment.
func (u *undo) follow(key processKey, p *process) {
	watched := sync.OnceFunc(func() { close(p.watched) })
	u.awaitEnd(key.origin, key.pid, watched, func() {
		if last := id.Node(p.node.Load()); last != key.origin {
			u.awaitEnd(last, key.pid, watched, func() {})
		}
		watched()
		u.mu.Lock()
		delete(u.processes, key)
		u.mu.Unlock()
		_ = p.take(context.Background(), false) // for good; nothing ends this wait
		close(p.ended)
		p.deputy.do(undoAll)
		u.deputies.give(p.deputy)
	})
}

// awaitEnd calls then when a node has a process no longer, or is dead. Until that returns, it holds back the calls of
// that node's programs for a moment; see watched.flush.
func (u *undo) awaitEnd(n id.Node, pid int32, watched, then func()) {
	then = sync.OnceFunc(then)
	defer then()
	ctx, cancel := context.WithCancel(u.ctx)
	defer cancel()
	defer context.AfterFunc(u.host.Life(n), cancel)()
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		_ = u.host.Transport.Stream(ctx, n, methodWatch, &Process{Pid: pid}, func(b []byte) error { // else once more
			var is Process
			if err := proto.Unmarshal(b, &is); err != nil {
				return err
			}
			if watched(); is.GetEnded() {
				then()
				cancel()
			}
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
