package migrate

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// OutageGrace is how long other nodes may remain unreachable after this node has recovered from an outage.
const OutageGrace = 10 * time.Second

// connectError is a failure to connect to the target.
type connectError struct{ error }

func (e connectError) Unwrap() error { return e.error }

// ThroughOutages repeats a migration to a node while it fails because of a network outage. An outage that does not
// fence this node may last for grace.
func (co *Coordinator) ThroughOutages(ctx context.Context, to id.Node, grace time.Duration,
	attempt func() error) error {
	first := time.Now()
	for range retry.Until(ctx, 100*time.Millisecond, time.Second) {
		began := time.Now()
		err := attempt()
		if err == nil || co.c.HasLeft(to) {
			return err
		}
		took, again := time.Since(began), false
		switch ErrnoOf(err) {
		case unix.EINVAL, unix.EPERM:
		case unix.EHOSTDOWN:
			unreachable := errors.As(err, &connectError{}) || errno.Is(err, errno.Fenced)
			again = unreachable && began.Sub(first) < grace || co.c.OutageWithin(took+OutageGrace)
		default:
			again = co.c.OutageWithin(took)
		}
		if !again {
			return err
		}
	}
	return context.Cause(ctx)
}
