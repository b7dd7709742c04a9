package rexec

import (
	"context"
	"errors"
	"os"

	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/vproc/image"
	"ssi/vproc/inject"
)

// withdrawCalls comes before a parent can know that a process has ended elsewhere. What that has waited for in System
// V IPC, a thread of the object's home waits for still: the parent must not give it a semaphore or a message.
func (d *Daemon) withdrawCalls() {
	if _, err := os.Lstat(api.SysVWaits); err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(d.ctx, failTime)
	defer cancel()
	if c, err := api.DialPath(ctx, keeper.IODSocket); err == nil { // else the role withdraws them when it is back
		_, _ = c.Call(ctx, api.MethodWithdraw, struct{}{}, nil), c.Close()
	}
}

// resumeIPC gives a process that is about to run here what the role iod has kept for it. files is those that it has
// come with.
func (d *Daemon) resumeIPC(p *inject.Process, files []*image.File) {
	if err := errors.Join(image.ResumeUndo(p), image.ResumeNotifications(p, files)); err != nil {
		d.log.Warn("a process lacks what it has to undo on a semaphore, or the notification by a message queue",
			"op", "migrate", "pid", p.PID, "err", err)
	}
}

// leaveUndo passes the SEM_UNDO adjustments of a departing process to iod. At home the surrogate keeps those that
// cannot be passed; elsewhere nothing would.
func (m *departure) leaveUndo() error {
	if _, fromHome := m.way.(*leaving); !fromHome {
		if err := image.CheckUndo(m.p); err != nil {
			return err
		}
	}
	return image.LeaveUndo(m.p)
}
