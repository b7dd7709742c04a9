package rexec

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/protocol"
)

// A caller's locks on CFS and in /dev/shm end with it or its node, which is before its command has ended. So the
// command's node holds each of them a second time (sys.CFSReserve), from before the command starts until it has ended.

const (
	// lockPoll is how often locks are checked: a process that shares the open file may release them.
	lockPoll = 50 * time.Millisecond
	// maxCallerLocks is how many locks a command can inherit. Each takes a descriptor.
	maxCallerLocks = 256
)

// sharedFile names a file on all nodes.
type sharedFile struct {
	Kind, Source string // of its mount
	Alias        string // see sys.CFSGetAlias
}

// callerLock is a lock that a caller has inherited. The zero value stands for all that only its kernel knows.
type callerLock struct {
	sys.CFSLock
	File sharedFile
	PID  uint32 // the process that took the lock
}

// reservations are the locks that a node holds for a command. The zero value holds none.
type reservations struct {
	initial   []callerLock
	recovered bool // from the previous rexecd
	token     lifecycle.Token
	record    *keeper.Record          // see storedLocks
	held      map[callerLock]*os.File // owned by the goroutine of keepLocks once that runs
	wanted    chan []callerLock       // capacity 1
	stop      context.CancelFunc      // nil before keepLocks
	ended     chan struct{}           // closed when the locks are released
}

// reserveInherited reserves the locks in the request. keepLocks or abandon must follow.
func (c *command) reserveInherited() *Failure {
	r, runner := &c.locks, c.runner
	if c.req.Locks == "" || r.ended != nil {
		return nil
	}
	if err := json.Unmarshal([]byte(c.req.Locks), &r.initial); err != nil {
		return protocol.Failf(errno.Invalid, runner.c.Node, "%s: decode the inherited locks: %v", c.req.Name(), err)
	}
	runner.mu.Lock()
	session := c.req.Session
	runner.mu.Unlock()
	c.registerLocks(reservations{token: session.Token, initial: r.initial, held: map[callerLock]*os.File{},
		record: runner.lockStore.NewRecord()})
	missing, err := c.setLocks(r.initial)
	if err != nil {
		return protocol.Failf(errno.Other, runner.c.Node, "%s: %v; take the lock in the command", c.req.Name(), err)
	}
	// A lock that is missing while the caller lives was released on purpose.
	if missing && c.from != 0 && c.committed == nil && !runner.existsOn(c.from, session.Caller) {
		return protocol.Failf(errno.Unavailable, runner.c.Node, "%s: an inherited lock was lost", c.req.Name())
	}
	return nil
}

// registerLocks gives the command new or recovered reservations. keepLocks or abandon must follow.
func (c *command) registerLocks(locks reservations) {
	c.locks = locks
	c.locks.wanted, c.locks.ended = make(chan []callerLock, 1), make(chan struct{})
}

// finish releases the locks.
func (r *reservations) finish() {
	r.releaseExcept(nil)
	r.record.Drop()
	close(r.ended)
}

// existsOn reports whether another node confirms that it has a process.
func (env *daemonEnv) existsOn(node id.Node, pid int32) bool {
	probe := api.SignalProcesses{Targets: []api.ProcessTarget{{Node: node, PID: id.PID(pid)}}}
	var reply api.ProcessResults
	return callSocket(env.ctx, api.Socket, api.ProcessSignal, probe, &reply) == nil && len(reply.Results) == 1 &&
		reply.Results[0].Error == "" && reply.Results[0].Errno != unix.ESRCH
}

// abandon releases the locks of a command that has not started.
func (r *reservations) abandon() {
	if r.ended != nil && r.stop == nil && !poll.Closed(r.ended) {
		r.finish()
	}
}

// release releases the locks of a command that has exited or migrated, and waits until that is done.
func (r *reservations) release() {
	if r.stop != nil {
		r.stop()
		<-r.ended
	}
}

// update handles KindLocks without blocking. A user can send that frame too, so it cannot add files.
func (r *reservations) update(data []byte) {
	var locks []callerLock
	if r.wanted == nil || json.Unmarshal(data, &locks) != nil || len(locks) > maxCallerLocks {
		return
	}
	select {
	case <-r.wanted:
	default:
	}
	r.wanted <- slices.DeleteFunc(locks, func(l callerLock) bool {
		return !slices.ContainsFunc(r.initial, func(known callerLock) bool { return known.File == l.File })
	})
}

// keepLocks holds the wanted locks until the process has ended, which may be after the loss of its caller.
func (c *command) keepLocks() {
	r := &c.locks
	if r.ended == nil {
		return
	}
	ctx, stop := context.WithCancel(c.runner.ctx)
	r.stop = stop
	if !r.recovered || slices.Contains(r.initial, callerLock{}) { // the other locks may have changed since
		c.noteUncopied(r.initial)
	}
	c.runner.tasks.Go(func() { defer stop(); poll.WaitExit(c.p.pid, ctx.Done()) })
	c.runner.tasks.Go(func() {
		defer r.finish()
		defer c.noteUncopied(nil)
		for {
			select {
			case <-ctx.Done():
				return
			case locks := <-r.wanted:
				if _, err := c.setLocks(locks); err != nil {
					c.runner.log.Warn("a command will be killed if its caller's node fails",
						"op", "rexec", "pid", c.p.pid, "err", err)
				}
				c.noteUncopied(locks)
				c.runner.mu.Lock()
				c.req.Locks = string(encodeLocks(locks)) // for the next migration
				c.runner.mu.Unlock()
			case <-time.After(lockPoll):
				if r.lost() && ctx.Err() == nil {
					c.runner.log.Warn("killing a command whose lock in /dev/shm is lost",
						"op", "rexec", "pid", c.p.pid)
					c.p.kill()
					_ = unix.Kill(int(c.p.pid), unix.SIGKILL) // the pidfd of an orphan is closed
					<-ctx.Done()
				}
			}
		}
	})
}

// lost reports whether a locked file in /dev/shm has ended with its home. No node grants a lock there until the
// reservation is released.
func (r *reservations) lost() bool {
	for l, f := range r.held {
		if l.File.Kind == api.KindCFS {
			continue
		}
		if _, err := sys.CFSAlias(int(f.Fd())); errors.Is(err, unix.ENOLINK) {
			return true
		}
	}
	return false
}

// setLocks reserves locks and then releases all others. It reports whether one no longer exists, or is unknown to the
// daemon of an earlier release.
func (c *command) setLocks(locks []callerLock) (missing bool, failed error) {
	held := c.locks.held
	for _, l := range locks {
		if held[l] != nil || l == (callerLock{}) {
			continue
		}
		fd, err := c.runner.openShared(l.File)
		if err == nil { // not for the command, which could then take the lock a second time
			err = sys.CFSReserveLock(fd, sys.CFSReservation{CFSLock: l.CFSLock, From: l.PID, For: sys.CFSNoPID})
		}
		if err == nil {
			_ = unix.SetNonblock(fd, false) // or the runtime would poll the file system
			held[l] = os.NewFile(uintptr(fd), "reserved lock")
			continue
		}
		_ = unix.Close(fd)
		if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTTY) {
			missing = true
		} else {
			failed = fmt.Errorf("copy an inherited lock on %s: %w", l.File.Source, err)
		}
	}
	c.locks.releaseExcept(locks)
	c.storeLocks()
	return missing, failed
}

func (r *reservations) releaseExcept(locks []callerLock) {
	for l, f := range r.held {
		if !slices.Contains(locks, l) {
			_, _ = unix.IoctlRetInt(int(f.Fd()), sys.CFSLetGo) // the last close(2) also releases it, but later
			_ = f.Close()
			delete(r.held, l)
		}
	}
}

// openShared opens a file through any mount of its file system. It returns -1 with an error.
func (env *daemonEnv) openShared(f sharedFile) (fd int, err error) {
	if env.c.InView == nil || filepath.Base(f.Alias) != f.Alias {
		return -1, unix.EINVAL
	}
	native, err := os.OpenRoot("/proc")
	if err != nil {
		return -1, err
	}
	defer func() { _ = native.Close() }()
	fd = -1
	err = env.c.InView(func() error {
		mounts, err := native.ReadFile("thread-self/mountinfo")
		if err != nil {
			return err
		}
		err = errors.New("the file system is not mounted")
		for _, m := range proc.Mounts(string(mounts)) {
			if err != nil && m.Kind == f.Kind && m.Source == f.Source {
				fd, err = unix.Open(filepath.Join(m.Dir, f.Alias),
					unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
			}
		}
		return err
	})
	return fd, err
}
