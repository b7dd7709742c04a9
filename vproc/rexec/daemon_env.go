package rexec

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/usage"
)

// daemonEnv is what all components of a Daemon share. Its mutex, handlers.mu, guards their tables.
type daemonEnv struct {
	*handlers
	c     DaemonConfig
	log   *slog.Logger
	tasks sync.WaitGroup // goroutines other than handlers
}

// deliverUsage calls end, which ends a surrogate or mirror, and credits the real process's resource usage to the
// parent.
func (env *daemonEnv) deliverUsage(pid int32, ws unix.WaitStatus, used usage.Usage, end func()) {
	if err := usage.Deliver(env.ctx, int(pid), ws, used, end); err != nil {
		env.log.Debug("cannot add a process's CPU time to its parent", "op", "rexec", "pid", pid, "err", err)
	}
}

// AsUser calls f with the rights of a user. When stop is closed its system calls are interrupted.
func (env *daemonEnv) asUser(stop <-chan struct{}, user sys.Credentials, f func()) {
	var thread sys.Thread
	var g sync.WaitGroup
	entered, done := make(chan struct{}), make(chan struct{})
	g.Go(func() {
		select {
		case <-entered:
		case <-done:
		}
		select {
		case <-stop:
			thread.Interrupt(func() bool { return poll.Closed(done) })
		case <-done:
		}
	})
	if err := sys.As(user, func() error {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer thread.Enter()()
		close(entered)
		f()
		return nil
	}); err != nil {
		env.log.Error("cannot switch to the user of a surrogate's streams",
			"op", "rexec", "user", user.UID, "err", err)
	}
	close(done)
	g.Wait()
}

// cleanUpIPC must run before a parent can see that a process has exited on another node. It cancels the process's
// blocked System V IPC calls, which still wait on the object's home node and could take a semaphore or message from
// the parent. It also waits for SEM_UNDO adjustments, because calls on a set's home node are not intercepted and
// cannot wait for them.
func (env *daemonEnv) cleanUpIPC(pid int32) {
	if _, err := os.Lstat(fmt.Sprint(api.SysVWatched, pid)); err == nil {
		// fails only if iod keeps exiting
		_ = api.Ask(env.ctx, keeper.IODSocket, api.MethodAwaitCleanup, api.Undo{PID: pid}, nil)
		return
	}
	if _, err := os.Lstat(api.SysVWaits); err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(env.ctx, protocol.GraceTimeout)
	defer cancel()
	_ = api.Ask(ctx, keeper.IODSocket, api.MethodWithdraw, struct{}{}, nil) // an older iod marks no PIDs
}

func (env *daemonEnv) isHome(pid int32) bool { return id.PID(pid).Home() == env.c.Node }

// killingGuests reports whether this node is killing the processes of other nodes. Those signals must not reach
// processes that have migrated away.
func (env *daemonEnv) killingGuests() bool {
	ending := env.shuttingDown()
	env.mu.Lock()
	defer env.mu.Unlock()
	return ending || env.fenced != ""
}

// shuttingDown reports whether the machine or this daemon is shutting down.
func (env *daemonEnv) shuttingDown() bool {
	_, err := os.Stat(keeper.EndMark)
	return err == nil || env.closing()
}

// callSocket makes one request to a daemon of this node.
func callSocket(ctx context.Context, path, method string, params, reply any) error {
	c, err := api.DialPath(ctx, path)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	return c.Call(ctx, method, params, reply)
}
