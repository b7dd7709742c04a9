package ics

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"ssi/internal/errno"
	"ssi/internal/rate"
)

// maxWaitingCalls is the maximum number of calls to one peer that wait for their user's share.
const maxWaitingCalls = 1 << 15

// newUserCalls returns the semaphore for the calls of users other than root. It leaves a quarter of a connection's
// capacity to root and the daemons.
func newUserCalls(l Limits) *rate.Semaphore {
	return rate.NewSemaphore(l.CallsPerConn*3/4, maxWaitingCalls)
}

// acquireShare waits until the user of ctx (rate.UserOf) may send a request. A large request counts as several, so one
// semaphore covers both of the peer's limits.
func (p *peer) acquireShare(ctx context.Context, req proto.Message) (release func(), err error) {
	uid := rate.UserOf(ctx)
	if uid == 0 {
		return func() {}, nil
	}
	units := 1 + min(proto.Size(req), MaxCall)*p.t.limits.CallsPerConn/maxRequests
	if err = p.userCalls.AcquireN(ctx, uid, units); err == nil {
		return func() { p.userCalls.ReleaseN(uid, units) }, nil
	}
	kind := errno.Unavailable
	if errors.Is(err, rate.ErrQueueFull) {
		kind = errno.Full
	}
	return nil, errno.New(kind, "", p.node, "user %d has too many calls in progress: %w", uid, err)
}
