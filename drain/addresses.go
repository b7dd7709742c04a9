package drain

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// The services of a node leave as soon as it refuses new work, and the next node with one of their addresses would
// reset the connections that jobs have to it. So these jobs go first, and take the services along.

// Start is Drain for a node that may still take work. shut must set it to SHUTDOWN. It is not called in a dry run, or
// if that would cost a job its address, unless the drain is forced.
func (d *Drainer) Start(ctx context.Context, node id.Node, shut func(context.Context) error) (*Result, error) {
	if d.DryRun {
		return d.Drain(ctx, node)
	}
	lasting, release := d.outlast(ctx)
	defer release()
	early, main := d.newPass(node), d.newPass(node)
	if left, err := early.moveAddressUsers(ctx, lasting); !d.Force && (err != nil || !left.Empty()) {
		return left, err
	}
	if main.following = early.following; len(main.following) == 0 {
		lasting = ctx
	}
	if err := shut(lasting); err != nil {
		return nil, err
	}
	return d.drain(ctx, main)
}

// moveAddressUsers migrates the jobs that use the address of a service, and returns what is left of that. If
// one of them is a server, it continues with the context lasting; see outlast.
func (p *pass) moveAddressUsers(ctx, lasting context.Context) (*Result, error) {
	chosen := map[id.PID]bool{}
	for n := 1; ; n++ {
		survey, err := p.survey(ctx, p.node)
		if errno.Is(err, errno.NotFound) { // an earlier release
			return &Result{}, nil
		} else if err != nil {
			return nil, err
		}
		forwards := slices.Contains(survey.Objects, api.ForwardedServiceSockets)
		left := api.Survey{Objects: slices.DeleteFunc(survey.Objects, func(name string) bool {
			return name != api.ForwardedServiceSockets && name != api.MutedServiceAddress
		})}
		tried := false
		for _, job := range survey.Jobs {
			if chosen[job.PID] || len(job.Addresses) > 0 || forwards && len(job.Away) > 0 {
				chosen[job.PID], left.Jobs = true, append(left.Jobs, job)
			}
		}
		for _, job := range left.Jobs {
			if p.mustFinish(ctx, job) {
				ctx = lasting
			}
			if addr, shared := sharedAddress(job, left.Jobs); shared {
				p.failures[job.PID] = fmt.Errorf("it shares the address %s with a login", addr)
			} else if n < maxPasses {
				tried = p.try(ctx, job) || tried
			}
		}
		if !tried {
			return p.result(left), context.Cause(ctx)
		}
	}
}

// sharedAddress returns an address that a job would take away from a login. All its other users are in the job.
func sharedAddress(job api.Job, all []api.Job) (netip.Addr, bool) {
	for _, other := range all {
		for _, addr := range other.Addresses {
			if job.Kind != api.JobLogin && other.Kind == api.JobLogin && slices.Contains(job.Addresses, addr) {
				return addr, true
			}
		}
	}
	return netip.Addr{}, false
}
