package adoption

import (
	"cmp"
	"context"
	"slices"
	"time"

	"ssi/cluster/ics"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// ClaimPatience is how long a claim waits for an ID in use. The holder of a process outlives it for a moment.
const ClaimPatience = 2 * time.Second

// ClaimResult is a node's answer to a claim.
type ClaimResult struct {
	Checked bool   // false if rexecd is of an earlier release
	InUse   id.PID // one of the IDs, or 0
	Rival   bool   `json:",omitempty"` // the node is itself restarting a job with that ID
}

// Claim fails if another member uses one of the IDs of a job that is to be restarted here. Their home nodes reserve
// them.
//
// This node's Report must already list them, and its rexecd must refuse other claims for them. Of two nodes that claim
// an ID at the same time, at most one then succeeds. The one with the higher number gives up at once, so that the
// other need not.
func (s *Service) Claim(ctx context.Context, ids []id.PID) (err error) {
	patience, cancel := context.WithTimeout(ctx, ClaimPatience)
	defer cancel()
	err = context.DeadlineExceeded
	for range retry.Until(patience, 10*time.Millisecond, 200*time.Millisecond) {
		var yields bool
		if yields, err = s.claimOnce(ctx, ids); yields || !errno.Is(err, errno.Exists) {
			break
		}
	}
	return err
}

// claimOnce asks all members, because any of them may be a rival to which this node yields.
func (s *Service) claimOnce(ctx context.Context, ids []id.PID) (yields bool, inUse error) {
	c := s.c.Cluster
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := c.Barrier(ctx); err != nil { // the view could lack members
		return false, err
	}
	for _, n := range c.Members().Load().Nodes {
		if n.Node == c.Self() || !n.State.Alive() || n.Info.Witness {
			continue
		}
		r, err := ics.CallJSON[ClaimResult](ctx, c.Transport(), n.Node, methodClaim, ids)
		switch {
		case err != nil && !errno.Is(err, errno.NotFound):
			return false, cmp.Or[error](inUse,
				errno.New(errno.Unavailable, "", n.Node, "cannot check that the job's PIDs are free: %w", err))
		case r.Rival && n.Node < c.Self():
			return true, InUse(n.Node, r.InUse)
		case r.InUse != 0:
			inUse = cmp.Or(inUse, InUse(n.Node, r.InUse))
		case !r.Checked && hasHome(ids, n.Node): // other nodes of that release use an ID only while its home does
			return false, errno.New(errno.Unavailable, "", n.Node, "it cannot reserve the job's PIDs; upgrade it")
		}
	}
	return false, inUse
}

// InUse returns the error for an ID that a node uses.
func InUse(n id.Node, pid id.PID) error {
	return errno.New(errno.Exists, "", n, "PID %d is in use; check whether the job is still running", pid)
}

func (s *Service) serveClaim(ctx context.Context, ids []id.PID) (r ClaimResult, err error) {
	if len(ids) == 0 {
		return ClaimResult{Checked: true}, nil
	}
	defer s.Changed(s.c.Cluster.Self()) // to release what is reserved in vain, and the holders of exited processes
	err = s.c.Rexecd(ctx, Request{Claim: ids}, &r)
	return r, err
}

// Announce waits a limited time until the home nodes of these IDs have holders for the processes that now have them
// here. Until then, other nodes cannot find or signal those.
func (s *Service) Announce(ctx context.Context, ids []id.PID) {
	c := s.c.Cluster
	var homes []id.Node
	for _, n := range c.Members().Load().Nodes {
		if n.Node != c.Self() && n.State.Alive() && hasHome(ids, n.Node) {
			homes = append(homes, n.Node)
		}
	}
	callAll[struct{}](ctx, c, homes, methodRefresh, struct{}{}) // notifyHomes repeats what fails
}

func hasHome(ids []id.PID, n id.Node) bool {
	return slices.ContainsFunc(ids, func(pid id.PID) bool { return pid.Home() == n })
}

func (s *Service) serveRefresh(ctx context.Context, none struct{}) (struct{}, error) {
	s.mu.Lock()
	ended := s.nextRound
	s.mu.Unlock()
	s.Changed(s.c.Cluster.Self())
	select {
	case <-ended:
	case <-ctx.Done():
	}
	return none, ctx.Err()
}

// beginRound returns the channel to close after a call of ask.
func (s *Service) beginRound() (ended chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ended, s.nextRound = s.nextRound, make(chan struct{})
	return ended
}
