package drain

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// gather brings the members of a job back from the other nodes.
func (p *pass) gather(ctx context.Context, job api.Job) error {
	byNode := map[id.Node][]id.PID{}
	for pid, n := range job.Away {
		byNode[n] = append(byNode[n], pid)
	}
	for _, n := range slices.Sorted(maps.Keys(byNode)) {
		if err := p.recall(ctx, job, n, byNode[n]); err != nil {
			return fmt.Errorf("its processes on node %d cannot return: %w", n, err)
		}
		p.gathered[job.PID] = n
	}
	return nil
}

// recall brings back the members of a job that run on node n, with the children that they have created there.
func (p *pass) recall(ctx context.Context, job api.Job, n id.Node, pids []id.PID) error {
	survey, err := p.survey(ctx, n)
	if err != nil && !errno.Is(err, errno.NotFound) { // an earlier release
		return err
	}
	if i := slices.IndexFunc(survey.Jobs, func(there api.Job) bool { return there.PID == job.PID }); i >= 0 &&
		slices.Contains(pids, job.PID) {
		job.Name, p.names[job.PID] = survey.Jobs[i].Name, survey.Jobs[i].Name
	}
	for _, there := range survey.Jobs {
		for _, pid := range there.Callers {
			if !slices.Contains(pids, pid) {
				continue
			} else if err := p.migrate(ctx, job, n, p.node, []id.PID{pid}, true); err != nil {
				return err
			}
			pids = slices.DeleteFunc(pids, func(other id.PID) bool { return other == pid })
		}
	}
	if len(pids) == 0 {
		return nil
	}
	if err := p.migrate(ctx, job, n, p.node, pids, false); err != nil {
		return err
	}
	for _, pid := range pids {
		p.recalledFrom[pid] = n
	}
	return nil
}

// scatter undoes gather for the jobs of a survey that could not move, so that they need the node no more than before.
// Commands that have returned with their descendants stay.
func (p *pass) scatter(ctx context.Context, s api.Survey) {
	for _, job := range s.Jobs {
		byNode := map[id.Node][]id.PID{}
		for _, pid := range job.PIDs {
			if n := p.recalledFrom[pid]; n != 0 && p.failures[job.PID] != nil {
				byNode[n] = append(byNode[n], pid)
			}
		}
		for _, n := range slices.Sorted(maps.Keys(byNode)) {
			_ = p.request(ctx, job, p.migration(job, p.node, n, byNode[n], false)) // the job is reported either way
		}
	}
}

// nameAwayJobs replaces the name of a surrogate by that of its process, or by "" if that is not known.
func (p *pass) nameAwayJobs(jobs []api.Job) {
	for i, job := range jobs {
		if _, away := job.Away[job.PID]; away {
			jobs[i].Name = p.names[job.PID]
		}
	}
}
