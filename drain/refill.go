package drain

import (
	"context"
	"fmt"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// refillPause precedes another attempt to bring jobs back. Their home may not have known that it is UP.
const refillPause = 300 * time.Millisecond

// Refill brings back the adopted jobs whose home is a node, which must be UP unless this is a dry run. It returns
// those that keep running elsewhere.
func (d *Drainer) Refill(ctx context.Context, node id.Node) (elsewhere []Remnant, err error) {
	var status api.ClusterStatus
	if err := d.Call(ctx, api.MethodClusterStatus, api.StatusParams{}, &status); err != nil {
		return nil, err
	}
	var recalled error
	if info, _ := status.Find(node); info.Works() {
		recalled = d.newPass(node).recallObjects(ctx, node, true)
	}
	for _, host := range status.Nodes {
		if host.Node == node || !host.Works() || host.Role == api.RoleWitness {
			continue
		}
		left, err := d.newPass(host.Node).refill(ctx, node)
		if elsewhere = append(elsewhere, left...); err != nil {
			return elsewhere, err
		}
	}
	if recalled != nil && len(elsewhere) == 0 { // otherwise the jobs have the reason
		if err := d.newPass(node).recallObjects(ctx, node, true); err != nil {
			return nil, err
		}
	}
	return elsewhere, context.Cause(ctx)
}

// refill migrates the adopted jobs of a home node there, and returns those that stay. If one of them is a server, all
// return or none, even after an interrupt.
func (p *pass) refill(ctx context.Context, home id.Node) ([]Remnant, error) {
	var returned, failed, tied []api.Job
	p.refilling = true
	defer p.holdPorts(ctx)()
	lasting, release := p.outlast(ctx)
	defer release()
	for range maxAttempts {
		survey, err := p.survey(ctx, p.node)
		if err != nil && !errno.Is(err, errno.NotFound) { // an earlier release adopts no jobs
			return nil, err
		}
		failed, tied = nil, nil
		before := len(returned)
		for _, job := range p.serversFirst(survey.Jobs) {
			if slices.Contains(job.OtherHomes, home) {
				p.failures[job.PID] = fmt.Errorf("its processes of node %d are tied to those of node %d, "+
					"by a pipe, a socket, memory or a pidfd", home, job.Home())
				tied = append(tied, job)
			}
			if job.Kind != api.JobFree || job.Home() != home || len(job.PIDs) == 0 {
				continue
			} else if p.mustFinish(ctx, job) {
				ctx = lasting
			}
			if p.failures[job.PID] = p.returnJob(ctx, job); p.failures[job.PID] != nil {
				failed = append(failed, job)
			} else {
				returned = append(returned, job)
			}
		}
		if len(p.stranded) > 0 {
			return nil, fmt.Errorf("%s has returned, but %s", Name(p.stranded[0].Job), p.stranded[0].Reason)
		}
		// After a success it looks again, because a drain that it has overtaken may have delivered another job.
		if p.DryRun || len(failed) == 0 && len(returned) == before ||
			len(failed) > 0 && retry.Pause(ctx, refillPause) != nil {
			break
		}
	}
	var err error
	if len(failed) > 0 && slices.ContainsFunc(returned, isServer) && !p.DryRun {
		var back []api.Job
		back, err = p.reunite(ctx, returned, failed[0])
		failed = append(failed, back...)
	}
	return p.result(api.Survey{Jobs: append(failed, tied...)}).Jobs, err
}

func (p *pass) returnJob(ctx context.Context, job api.Job) error {
	if err := p.checkServers(job); err != nil {
		return err
	}
	err := p.migrate(ctx, job, p.node, job.Home(), job.PIDs, true)
	if err == nil && job.Server {
		p.serverLeft(job)
	}
	return err
}

// reunite undoes the return of some jobs, because another has stayed, and returns those that have moved again.
func (p *pass) reunite(ctx context.Context, returned []api.Job, stayed api.Job) (back []api.Job, _ error) {
	home := p.newPass(stayed.Home())
	defer home.holdPorts(ctx)()
	survey, err := home.survey(ctx, home.node)
	if err != nil {
		return nil, fmt.Errorf("%s %w: %w", Name(stayed), ErrSeparated, err)
	}
	for _, job := range home.serversFirst(survey.Jobs) {
		if !slices.ContainsFunc(returned, func(r api.Job) bool { return slices.Contains(job.PIDs, r.PID) }) {
			continue
		}
		if err := home.migrate(ctx, job, home.node, p.node, job.PIDs, true); err != nil {
			return back, fmt.Errorf("%s %w, and job %d cannot go back to it: %w", Name(stayed), ErrSeparated,
				job.PID, err)
		}
		p.failures[job.PID] = fmt.Errorf("it stays with job %d, because they may use the same server", stayed.PID)
		back = append(back, job)
	}
	return back, nil
}
