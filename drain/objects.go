package drain

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// System V objects leave a node after its jobs, and return before them: a process on the node that has created a
// semaphore set or message queue can use it only while it is there. Attached segments move with their job.

// moveObjects moves the System V objects and /dev/shm files of a survey, unless jobs stay. It reports whether it has
// tried any.
func (p *pass) moveObjects(ctx context.Context, s api.Survey) (tried bool) {
	var leaving []int32 // in a dry run, they still have their segments and files
	for _, job := range s.Jobs {
		switch {
		case job.Kind == api.JobIdleLogin:
		case p.DryRun && p.failures[job.PID] == nil:
			for _, pid := range job.PIDs {
				leaving = append(leaving, int32(pid))
			}
		case !p.Force || !p.forced && !p.DryRun:
			return false
		}
	}
	if len(s.SysV)+len(s.Shm) == 0 {
		return false
	}
	targets, noTargets := p.targets(ctx, p.lastTarget)
	move := func(name, method string, params func(to id.Node) any) {
		failed := noTargets
		for _, to := range targets {
			err := p.Call(ctx, method, params(to), nil)
			if err == nil {
				failed = nil
				break
			} else if errno.Is(err, errno.NotFound) {
				err = fmt.Errorf("node %d runs an earlier release", to)
			}
			failed = cmp.Or(failed, withoutOrigin(err))
		}
		p.objects[name] = failed
	}
	for _, o := range s.SysV {
		move(o.Name(), api.MethodFetchSysV, func(to id.Node) any {
			return api.FetchSysV{Node: to, From: p.node, Kind: o.Kind, ID: o.ID, DryRun: p.DryRun, Job: leaving}
		})
	}
	for _, name := range s.Shm {
		move(api.ShmObject(name), api.MethodMoveShm, func(to id.Node) any {
			return api.ShmMove{Node: p.node, To: to, Name: name, DryRun: p.DryRun, PIDs: leaving}
		})
	}
	return true
}

// remainingObjects returns the objects of a survey that would be lost, with the reasons that are known. If jobs
// stay, it omits the objects that only wait for those.
func (p *pass) remainingObjects(s api.Survey, jobsStay bool) (names []string) {
	movable := map[string]bool{}
	for _, o := range s.SysV {
		movable[o.Name()] = true
	}
	for _, name := range s.Shm {
		movable[api.ShmObject(name)] = true
	}
	for _, name := range s.Objects {
		if err, tried := p.objects[name]; err != nil {
			names = append(names, fmt.Sprintf("%s, which cannot move: %v", name, err))
		} else if jobsStay && movable[name] {
			continue
		} else if !p.DryRun || !tried && name != api.UnfinishedMigration { // that may be of another dry run
			names = append(names, name)
		}
	}
	return names
}

// recallObjects brings back the System V objects that a node has created.
func (p *pass) recallObjects(ctx context.Context, node id.Node, segments bool) error {
	err := p.Call(ctx, api.MethodRecallSysV, api.RecallSysV{Node: node, DryRun: p.DryRun, Segments: segments}, nil)
	if errno.Is(err, errno.NotFound) { // an earlier release
		return nil
	}
	return withoutOrigin(err)
}

// withoutOrigin returns an error without the names of the method and node that it comes from.
func withoutOrigin(err error) error {
	if e, ours := errors.AsType[*errno.Error](err); ours {
		return errno.New(e.Kind, "", 0, "%s", e.Text)
	}
	return err
}
