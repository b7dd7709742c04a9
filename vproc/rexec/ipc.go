package rexec

import (
	"context"
	"errors"
	"fmt"
	"os"

	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/vproc/image"
	"ssi/vproc/inject"
)

// withdrawCalls comes before a parent can know that a process has ended elsewhere. What that has waited for in System
// V IPC, a thread of the object's home waits for still: the parent must not give it a semaphore or a message.
// Its SEM_UNDO adjustments must be applied, too: calls at the home of a set are not caught, so they cannot wait.
func (env *daemonEnv) cleanUpIPC(pid int32) {
	if _, err := os.Lstat(fmt.Sprint(api.SysVWatched, pid)); err == nil {
		_ = callSocket(env.ctx, keeper.IODSocket, api.MethodAwaitCleanup, api.Undo{PID: pid}, nil) // or iod has ended
		return
	}
	if _, err := os.Lstat(api.SysVWaits); err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(env.ctx, GraceTimeout)
	defer cancel()
	_ = callSocket(ctx, keeper.IODSocket, api.MethodWithdraw, struct{}{}, nil) // an older iod marks no PIDs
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

// resumeIPC gives a process that is about to run here what the role iod has kept for it. files is those that it has
// come with.
func (eng *Engine) resumeIPC(p *inject.Process, files []*image.File) {
	if err := errors.Join(image.ResumeUndo(p), image.ResumeNotifications(p, files)); err != nil {
		eng.log.Warn("a process lacks what it has to undo on a semaphore, or the notification by a message queue",
			"op", "migrate", "pid", p.PID, "err", err)
	}
}

// leaveUndo passes the SEM_UNDO adjustments of a departing process to iod. At home the surrogate keeps those that
// cannot be passed; elsewhere nothing would.
func (m *source) saveUndo() error {
	if way, guest := m.route.(*guestRoute); guest {
		uid, gid := way.cmd.User()
		if err := image.CheckUndo(m.p, uid, gid); err != nil {
			return err
		}
	}
	return image.LeaveUndo(m.p)
}
