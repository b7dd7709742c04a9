package sysv

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/usage"
)

const (
	// flushTime is how long a call waits for any node to clean up after a process of this node that has ended.
	flushTime = 200 * time.Millisecond
	// cleanupTime is how long it then waits for the node of its own object, before it fails.
	cleanupTime = time.Minute
)

// watched is the processes of this node that leave something on other nodes when they end: what is to be undone, or a
// deputy that waits for them.
type watched struct {
	epoll int // of their pidfds
	// inherited has the api.SysVWatched files of earlier daemons. It is constant after open.
	inherited []string

	mu     sync.Mutex
	left   map[int32]*remains // by pidfd
	marked bool               // there is api.SysVWaits
	pids   map[int32]bool     // that have a file api.SysVWatched
}

// remains is what one of them leaves.
type remains struct {
	pid   int32
	home  id.Node // where
	late  bool    // the process has ended, and flushTime has passed; guarded by watched.mu
	hurry func()  // may be nil
	gone  chan struct{}
}

func (w *watched) open() (err error) {
	w.left, w.pids = map[int32]*remains{}, map[int32]bool{}
	w.inherited, _ = filepath.Glob(api.SysVWatched + "*") // the pattern is valid
	w.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	return os.NewSyscallError("epoll_create1", err)
}

// watch serves the method Watch. The caller hangs up when it has undone all.
func (w *watched) watch(ctx context.Context, p *Process, send func(*Process) error) error {
	for range retry.Until(ctx, time.Millisecond, 10*time.Millisecond) {
		if err := w.watchTask(ctx, p, send); !errors.Is(err, errReturning) {
			return err
		} else if err := send(&Process{}); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

var errReturning = errors.New("the process is returning to this node")

// returning reports whether a process is alive although its PID may be free; see api.SysVReturning.
func returning(pid int32) bool {
	return unix.Access(fmt.Sprint(api.SysVReturning, pid), unix.F_OK) == nil
}

// watchTask is watch for the task that has the PID now. It returns errReturning if another task will succeed that.
func (w *watched) watchTask(ctx context.Context, p *Process, send func(*Process) error) error {
	pid := p.GetPid()
	wasReturning := returning(pid)
	unsure := func() bool { return !p.GetItself() && unix.Access(keeper.EndMark, unix.F_OK) == nil }
	fd, err := unix.PidfdOpen(int(pid), unix.PIDFD_NONBLOCK)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) { // or it is a thread
		if wasReturning || returning(pid) {
			return errReturning
		}
		return send(&Process{Ended: true, Unsure: unsure()})
	} else if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	pidfd := os.NewFile(uintptr(fd), "pidfd")
	defer func() { _ = pidfd.Close() }()
	if p.GetItself() && standsIn(pid) || p.GetMinAge() > 0 && isYounger(pid, time.Duration(p.GetMinAge())) {
		return send(&Process{Ended: true})
	}
	defer w.add(pid, fd, ics.Caller(ctx).Node, nil)()
	raw, err := pidfd.SyscallConn()
	if err != nil {
		return err
	}
	ended := func(uintptr) bool { return sys.Events(fd, unix.POLLIN) != 0 }
	if !ended(0) {
		if err := send(&Process{}); err != nil {
			return err
		}
	}
	defer context.AfterFunc(ctx, func() { _ = pidfd.SetReadDeadline(time.Unix(1, 0)) })()
	if err := raw.Read(ended); err != nil {
		return err
	} else if returning(pid) {
		return errReturning
	} else if unsure() {
		return send(&Process{Ended: true, Unsure: true})
	}
	if err = send(&Process{Ended: true}); err == nil {
		<-ctx.Done()
	}
	return err
}

// isYounger reports whether a process has certainly started within the last d.
func isYounger(pid int32, d time.Duration) bool {
	age, err := usage.Age(int(pid))
	return err == nil && age+usage.AgeError < d
}

// standsIn reports whether what has a PID here stands for a process elsewhere.
func standsIn(pid int32) bool {
	name := strings.TrimPrefix(proc.Program(int(pid)), "memfd:")
	return name == proc.Surrogate || name == proc.StandIn
}

// caller watches a process whose call is about to wait on another node; withdraw ends that wait.
func (w *watched) caller(pid int32, home id.Node, withdraw func()) (done func()) {
	pidfd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil { // the alarms of the gate notice its end
		return func() {}
	}
	remove := w.add(pid, pidfd, home, withdraw)
	return func() {
		remove()
		_ = unix.Close(pidfd)
	}
}

func (w *watched) add(pid int32, pidfd int, home id.Node, hurry func()) (remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := &remains{pid: pid, home: home, hurry: hurry, gone: make(chan struct{})}
	if w.left[int32(pidfd)] = r; !w.marked {
		w.marked = os.WriteFile(api.SysVWaits, nil, 0o600) == nil
	}
	if !w.pids[pid] {
		w.pids[pid] = os.WriteFile(fmt.Sprint(api.SysVWatched, pid), nil, 0o600) == nil
	}
	// Without it they go a moment later.
	_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_ADD, pidfd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(pidfd)})
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_DEL, pidfd, nil)
		delete(w.left, int32(pidfd))
		close(r.gone)
	}
}

// sweep spares the ends of commands a question, while nobody waits.
func (w *watched) sweep() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.left) == 0 {
		_, w.marked = os.Remove(api.SysVWaits), false // if it is there
	}
	current := map[int32]bool{}
	for _, r := range w.left {
		current[r.pid] = true
	}
	for pid := range w.pids {
		if !current[pid] {
			_ = os.Remove(fmt.Sprint(api.SysVWatched, pid)) // a stale file only costs a request
			delete(w.pids, pid)
		}
	}
}

// withdraw serves api.MethodWithdraw.
func (w *watched) withdraw(context.Context, struct{}) (struct{}, error) {
	w.flush()
	return struct{}{}, nil
}

// flush returns when all is gone that processes have left which have ended by now: a parent that has waited for its
// child sees that, as it does on one machine. What takes longer than flushTime is marked as late.
func (w *watched) flush() {
	for limit := (<-chan time.Time)(nil); ; {
		var ended [1]unix.EpollEvent
		var r *remains
		w.mu.Lock()
		if len(w.left) > 0 {
			if n, _ := unix.EpollWait(w.epoll, ended[:], 0); n > 0 {
				r = w.left[ended[0].Fd]
			}
		}
		if w.mu.Unlock(); r == nil {
			return
		}
		if limit == nil {
			limit = time.After(flushTime)
		}
		if r.hurry != nil {
			r.hurry()
		}
		select {
		case <-r.gone:
		case <-limit: // that node is slow: only flushFor and awaitCleanup wait for it
			w.mu.Lock()
			if r.late = true; !closed(r.gone) {
				_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_DEL, int(ended[0].Fd), nil)
			}
			w.mu.Unlock()
			limit = time.After(0)
		}
	}
}

// flushLate is flush, and returns the late cleanups that match.
func (w *watched) flushLate(match func(*remains) bool) (late []*remains) {
	w.flush()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range w.left {
		if r.late && match(r) {
			late = append(late, r)
		}
	}
	return late
}

// flushFor is flush before a call on an object of home. That call must not overtake a late cleanup there.
func (w *watched) flushFor(ctx context.Context, home id.Node) error {
	for _, r := range w.flushLate(func(r *remains) bool { return r.home == home }) {
		if sleep(ctx, cleanupTime, r.gone); !closed(r.gone) {
			return errno.New(errno.Timeout, "", home, "the node has not yet cleaned up after an exited process")
		}
	}
	return nil
}
