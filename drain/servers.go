package drain

import (
	"context"
	"fmt"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// Any job may connect to a server of its home node at 127.0.0.1. On another node it would find none, or a different
// one. So the servers move first, and the other jobs of that home go only to their node.

// serversFirst orders the jobs of a survey, and records the servers that have yet to move.
func (p *pass) serversFirst(jobs []api.Job) []api.Job {
	servers := slices.DeleteFunc(slices.Clone(jobs), func(job api.Job) bool { return !isServer(job) })
	p.waiting = slices.Clone(servers)
	return append(servers, slices.DeleteFunc(slices.Clone(jobs), isServer)...)
}

func isServer(job api.Job) bool {
	return job.Server && (job.Kind == api.JobFree || job.Kind == api.JobLogin)
}

// releaseTimeout limits the request that frees the held ports. The node also frees them by itself, after some minutes.
const releaseTimeout = 10 * time.Second

// holdPorts makes the clients of a server that moves wait for their own migration, instead of being refused, until
// release is called. That may be called again, and also frees the ports of an earlier pass that was killed.
func (p *pass) holdPorts(ctx context.Context) (release func()) {
	p.holds = !p.DryRun
	return func() {
		if p.holds {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
			defer cancel()
			_ = p.Call(ctx, api.MethodReleasePorts, api.ReleasePorts{Node: p.node}, nil)
		}
		p.holds = false
	}
}

// serverNode returns the node to which a free job must go, or 0 if it may go to any. It fails if the job must wait for
// a server, unless the jobs are separated by force.
func (p *pass) serverNode(ctx context.Context, job api.Job) (id.Node, error) {
	if err := p.checkServers(job); err != nil {
		return 0, err
	}
	if p.servers == nil {
		if err := p.findServers(ctx); err != nil {
			return 0, err
		}
	}
	return p.servers[job.Home()], nil
}

// checkServers fails if a job must wait for a server.
func (p *pass) checkServers(job api.Job) error {
	i := slices.IndexFunc(p.waiting, func(server api.Job) bool { return server.Home() == job.Home() })
	if i >= 0 && !job.Server && !p.separate {
		return fmt.Errorf("it may be a client of job %d, which listens on the same node and has not moved",
			p.waiting[i].PID)
	}
	return nil
}

// findServers records the servers that are on other nodes, as after an earlier drain that has failed.
func (p *pass) findServers(ctx context.Context) error {
	var status api.ClusterStatus
	if err := p.Call(ctx, api.MethodClusterStatus, api.StatusParams{}, &status); err != nil {
		return err
	}
	p.servers = map[id.Node]id.Node{}
	for _, host := range status.Nodes {
		if host.Node == p.node || host.State != api.Up || host.Role == api.RoleWitness {
			continue
		}
		survey, _ := p.survey(ctx, host.Node) // a node that cannot answer cannot adopt a job either
		for _, job := range survey.Jobs {
			if home := job.Home(); isServer(job) && (p.servers[home] == 0 || host.Node == home) {
				p.servers[home] = host.Node
			}
		}
	}
	return nil
}

// serverMoved records the node that has adopted a server.
func (p *pass) serverMoved(job api.Job, to id.Node) {
	p.serverLeft(job)
	p.servers[job.Home()], p.following[job.Home()] = to, true
}

func (p *pass) serverLeft(job api.Job) {
	p.waiting = slices.DeleteFunc(p.waiting, func(server api.Job) bool { return server.PID == job.PID })
}
