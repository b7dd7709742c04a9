package devshm

import (
	"context"
	"time"

	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

// killPoll is the interval at which the caller of a slow request is checked for SIGKILL.
const killPoll = 250 * time.Millisecond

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
