package devshm

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

// killPoll is the interval at which the caller of a slow request is checked for SIGKILL.
const killPoll = 250 * time.Millisecond

// awaitLease delays a Lookup for as long as other nodes may be reusing the names of this node. Every use of a name
// starts with one. A node that has never joined has no shared names.
func (q request) awaitLease() error {
	if q.Op != fuse.Lookup || q.s.tables.Leased() || !q.s.adopted && q.s.host.Epoch() == 0 {
		return nil
	}
	q.Detach()
	for range retry.Until(q.ctx, time.Millisecond, 100*time.Millisecond) {
		if q.s.tables.Leased() {
			return nil
		} else if q.s.host.Abandoned(q.ctx) {
			break
		}
	}
	return unix.EIO
}

// requestContext returns the context of a request. It outlasts a network outage unless the caller is killed, or is one
// of ssi's daemons, which would hold kernel locks on behalf of a process that may be gone.
func (s *Server) requestContext(ctx context.Context, r *fuse.Request) (_ context.Context, end func()) {
	if !r.HasCaller() {
		return ctx, func() {}
	}
	ctx = iod.WithCaller(ctx, func() bool { return r.CallerWaits() && keeper.RoleOf(int(r.PID)) == "" })
	ctx, cancel := context.WithCancel(ctx)
	watcher := time.AfterFunc(rejoinTime, func() {
		for range retry.Until(ctx, killPoll, killPoll) {
			if s.host.Abandoned(ctx) {
				cancel()
			}
		}
	})
	return ctx, func() {
		watcher.Stop()
		cancel()
	}
}
