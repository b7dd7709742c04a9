package iod

import (
	"context"
	"encoding/json"
	"math"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const methodLease = "ssi.iod.Lease" // nothing → a stream of lease; root

// NoExpiry is the end of the lease under a node daemon of an earlier release, which reports none.
const NoExpiry time.Duration = math.MaxInt64

// lease says that the cluster does not declare an incarnation of this node dead before Until, a sys.Boottime.
type lease struct {
	Life  id.Incarnation
	Until time.Duration
}

// sendLeases serves methodLease. The last lease stays in force while the node daemon restarts.
func (c *Control) sendLeases(ctx context.Context, call *api.Call) error {
	for {
		until, renewed := c.cluster.Lease().Get()
		if until > sys.Boottime() {
			if err := call.Send(lease{c.cluster.Incarnation(), until}); err != nil {
				return err
			}
		}
		select {
		case <-renewed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// FollowLease calls renew with the end of each membership lease of this node, a sys.Boottime, until ctx ends. The
// lease of a new incarnation is reported only after each Life of the old one has ended.
func (h *Host) FollowLease(ctx context.Context, renew func(until time.Duration)) {
	for range retry.Until(ctx, 10*time.Millisecond, 100*time.Millisecond) {
		c, err := api.Dial(ctx)
		if err != nil {
			continue
		}
		err = c.Stream(ctx, methodLease, struct{}{}, func(text json.RawMessage) error {
			var l lease
			err := json.Unmarshal(text, &l)
			if err == nil && l.Life == h.incarnation() {
				renew(l.Until)
			}
			return err
		})
		if _ = c.Close(); errno.Is(err, errno.NotFound) {
			renew(NoExpiry)
		}
	}
}

func (h *Host) incarnation() id.Incarnation {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.plan.Life
}
