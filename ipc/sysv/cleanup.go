package sysv

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// awaitCleanup serves api.MethodAwaitCleanup.
func (s *Service) awaitCleanup(ctx context.Context, of api.Undo) (none struct{}, err error) {
	if slices.Contains(s.watched.inherited, fmt.Sprint(api.SysVWatched, of.PID)) && exited(of.PID) &&
		!returning(of.PID) {
		err = s.awaitUndone(ctx, of.PID)
	}
	for _, r := range s.watched.flushLate(func(r *remains) bool { return r.pid == of.PID }) {
		select {
		case <-r.gone:
		case <-ctx.Done():
		}
	}
	if ctx.Err() != nil || s.undo.ctx.Err() != nil { // a stopping daemon closes its Watch streams without undoing
		<-ctx.Done() // the socket is closed next
		return none, api.ErrEnded
	}
	return none, err
}

func exited(pid int32) bool {
	fd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return errors.Is(err, unix.ESRCH)
	}
	defer func() { _ = unix.Close(fd) }()
	return sys.Events(fd, unix.POLLIN) != 0
}

// awaitUndone waits until no node has adjustments for a process that began on this one. After a restart, watched does
// not know which nodes have any until they have opened their Watch streams again.
func (s *Service) awaitUndone(ctx context.Context, pid int32) error {
	ctx, cancel := s.host.WithTimeout(iod.ThroughOutages(ctx), cleanupTime)
	defer cancel()
	await := func(n id.Node) (none struct{}, _ error) {
		for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
			var p Process
			err := s.host.Call(ctx, n, methodUndone, &Process{Pid: pid}, &p)
			if errno.Is(err, errno.NotFound) { // an older iod
				return none, nil
			} else if err != nil || p.GetEnded() {
				return none, err
			}
		}
		return none, context.Cause(ctx)
	}
	_, others := iod.All(s.host, await)
	_, own := await(s.host.Self)
	return errors.Join(others, own)
}

// undone serves methodUndone. It sets Ended unless this node has adjustments for a process whose origin is the caller.
func (u *undo) undone(ctx context.Context, p *Process) (*Process, error) {
	key := processKey{ics.Caller(ctx).Node, p.GetPid()}
	u.mu.Lock()
	defer u.mu.Unlock()
	_, applying := u.applying.Load(key)
	return &Process{Ended: u.processes[key] == nil && !applying}, nil
}
