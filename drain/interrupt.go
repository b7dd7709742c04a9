package drain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/retry"
)

// An interrupt must not separate a server from its clients. It therefore ends neither the migration of a server, whose
// outcome would then be unknown, nor those of the jobs that follow it.

// followTimeout is how long jobs may follow their server after an interrupt. A node holds its ports no longer.
const followTimeout = 5 * time.Minute

// ErrSeparated is in the error of an operation that has left a server on another node than a job that may use it.
var ErrSeparated = errors.New("has not followed its server")

// outlast returns the context for those migrations. See Drainer.Lifetime.
func (d *Drainer) outlast(ctx context.Context) (lasting context.Context, release func()) {
	if d.Lifetime == nil || d.DryRun {
		return ctx, func() {}
	}
	lasting, cancel := context.WithCancelCause(d.Lifetime)
	ended := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(ended)
		_ = retry.Pause(lasting, followTimeout) // or it was released
		cancel(fmt.Errorf("no result within %v", followTimeout))
	})
	return lasting, func() {
		if cancel(nil); !stop() {
			<-ended
		}
	}
}

// mustFinish reports whether the next step for a job continues after the end of ctx.
func (p *pass) mustFinish(ctx context.Context, job api.Job) bool {
	return p.following[job.Home()] || isServer(job) && ctx.Err() == nil
}

// interrupted returns the error of a drain whose context has ended. It names a job that has stayed behind its server.
func (p *pass) interrupted(ctx context.Context, last api.Survey) error {
	for _, left := range p.result(last).Jobs {
		if p.following[left.Job.Home()] && p.failures[left.Job.PID] != nil {
			return fmt.Errorf("%w; %s %w: %s", context.Cause(ctx), Name(left.Job), ErrSeparated, left.Reason)
		}
	}
	return context.Cause(ctx)
}

// noteUndrain sets p.overtaken if the node has been undrained during its drain.
func (p *pass) noteUndrain(status *api.ClusterStatus) {
	info, _ := status.Find(p.node)
	if p.shut = p.shut || info.State == api.Shutdown; p.draining && p.shut && info.State == api.Up {
		p.overtaken = setToUp(info)
	}
}

// serverIsAway reports whether the drain has moved a server of a job's home, and no undrain has brought that back.
func (p *pass) serverIsAway(ctx context.Context, job api.Job) bool {
	host := p.servers[job.Home()]
	if !p.following[job.Home()] || host == 0 {
		return false
	}
	survey, _ := p.survey(ctx, host) // a node that cannot answer cannot adopt the job either
	return slices.ContainsFunc(survey.Jobs, func(j api.Job) bool { return isServer(j) && j.Home() == job.Home() })
}
