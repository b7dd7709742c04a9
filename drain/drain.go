// Package drain moves all jobs off a node, and back. It uses only the methods of the local socket, so it can run in a
// command or in a daemon on any node.
//
// A drain makes passes over a survey of the node. It sends guests home, gathers the members of local jobs that run
// elsewhere, and has other nodes adopt whole jobs (package adoption). Whatever the last survey still lists would be
// lost.
//
// Roller does that for one node after another, with a reboot in between.
//
// The package has no locks, and its only goroutine is a timer (outlast). It must never report success unless a
// survey has found nothing to lose.
package drain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// maxAttempts is how often the migration of one job is attempted, or its members are gathered.
	maxAttempts = 3
	// maxTargets is the number of nodes that are tried in each attempt.
	maxTargets = 4
	// maxPasses limits a drain during which local users keep starting jobs.
	maxPasses = 12
	// settleTime is how long exited processes may stay in a survey.
	settleTime = 2 * time.Second
	// relayTime is the same for relays. That of a Unix listener on CFS serves late clients for 2 s.
	relayTime = 8 * time.Second
)

// Drainer drains and refills nodes.
type Drainer struct {
	// Call makes a request to the local node daemon.
	Call func(ctx context.Context, method string, params, reply any) error
	// Moved is called after each migration.
	Moved func(Move)
	// Lifetime, if set, makes the end of a method's context an interrupt. The jobs that belong with a server that has
	// begun to move then still follow it, until Lifetime ends or for followTimeout.
	Lifetime context.Context

	Caller id.PID    // see api.SurveyParams
	Prefer []id.Node // these get jobs before the other nodes
	DryRun bool
	// Watched is set if the caller only watches the drain, so that it can migrate with its tmux or screen.
	Watched bool
	// Force migrates the jobs that cannot be adopted as ordinary processes. They survive the node, but lose whatever
	// they still use there.
	Force bool
}

// Move is a migration of some or all processes of a job.
type Move struct {
	Job        api.Job         `json:"job"`
	Migrations []api.Migration `json:"migrations"`
}

// Remnant is a job that still depends on a node.
type Remnant struct {
	Job    api.Job `json:"job"`
	Reason string  `json:"reason"`
	// Forced is set if Drainer.Force has migrated the job anyway. It loses what it still uses on the node.
	Forced bool `json:"forced,omitempty"`
}

// Result is what a drain has left on its node.
type Result struct {
	Jobs    []Remnant `json:"jobs,omitempty"`
	Objects []string  `json:"objects,omitempty"`
	Logins  []api.Job `json:"logins,omitempty"` // idle shells, whose end loses no work

	dryRun bool
}

// Empty reports whether no work would be lost with the node.
func (r *Result) Empty() bool { return len(r.Jobs)+len(r.Objects) == 0 }

// pass is the state of one drain.
type pass struct {
	*Drainer
	node     id.Node
	attempts map[id.PID]int     // by api.Job.PID
	failures map[id.PID]error   // likewise
	gathered map[id.PID]id.Node // likewise: where its members were, and where it therefore goes first

	recalledFrom map[id.PID]id.Node // by process; see scatter
	names        map[id.PID]string  // see nameAwayJobs
	obstacles    map[id.PID]error   // see checkTempFiles
	rehearsed    map[id.PID]bool    // the processes that a dry run has reported as able to move

	waiting []api.Job           // the servers of the last survey that have not moved
	servers map[id.Node]id.Node // where the servers of each home node are; nil before findServers
	holds   bool                // see holdPorts

	following map[id.Node]bool // the home nodes of the servers that have moved

	lastTarget id.Node          // of the last job that has moved
	objects    map[string]error // the outcomes of moveObjects, by name
	forced     bool             // the jobs that stay are given up
	stranded   []Remnant        // jobs that have moved without their addresses

	separate  bool             // see api.SurveyParams
	draining  bool             // the pass is a drain, and no dry run
	refilling bool             // the pass is part of an undrain
	shut      bool             // see noteUndrain
	overtaken error            // likewise
	sharedTmp map[id.Node]bool // api.Survey.SharedTmp of the nodes that have been surveyed
}

// Drain migrates the jobs of a node. The node must already refuse new work, unless this is a dry run.
func (d *Drainer) Drain(ctx context.Context, node id.Node) (*Result, error) {
	return d.drain(ctx, d.newPass(node))
}

func (d *Drainer) drain(ctx context.Context, first *pass) (*Result, error) {
	node := first.node
	result, err := first.run(ctx)
	if err != nil || !d.Force || len(result.Jobs) == 0 {
		return result, err
	}
	p := d.newPass(node)
	p.separate = true // one job that cannot move must not hold back the others
	p.rehearsed, p.names = first.rehearsed, first.names
	if result, err = p.run(ctx); err != nil {
		return nil, err
	}
	for i, r := range result.Jobs {
		if r.Job.Kind != api.JobLogin && len(r.Job.PIDs) > 0 { // after an error, the result has the first reason
			result.Jobs[i].Forced = p.toAny(ctx, r.Job, false, r.Job.PID.Home()) == nil
		}
	}
	if p.forced = true; d.DryRun { // run has tried the objects
		return result, context.Cause(ctx)
	}
	if survey, err := p.survey(ctx, node); err == nil && p.moveObjects(ctx, survey) {
		result.Objects = slices.DeleteFunc(result.Objects, func(name string) bool {
			err, tried := p.objects[name]
			return tried && err == nil
		})
	}
	return result, nil
}

func (d *Drainer) newPass(node id.Node) *pass {
	return &pass{Drainer: d, node: node, attempts: map[id.PID]int{}, failures: map[id.PID]error{},
		gathered: map[id.PID]id.Node{}, sharedTmp: map[id.Node]bool{}, objects: map[string]error{},
		following: map[id.Node]bool{}, recalledFrom: map[id.PID]id.Node{}, names: map[id.PID]string{},
		obstacles: map[id.PID]error{}, rehearsed: map[id.PID]bool{}}
}

// run migrates jobs until none is left that can move.
func (p *pass) run(ctx context.Context) (*Result, error) {
	p.draining = !p.DryRun
	release := p.holdPorts(ctx)
	defer release()
	lasting, cancel := p.outlast(ctx)
	defer cancel()
	lastingIf := func(is bool) context.Context {
		if is {
			return lasting
		}
		return ctx
	}
	var survey api.Survey
	for range maxPasses {
		next, err := p.survey(lastingIf(len(p.following) > 0), p.node)
		if err != nil && lasting.Err() != nil {
			break
		} else if err != nil {
			return nil, err
		}
		survey = next
		tried := false
		for _, job := range p.serversFirst(survey.Jobs) {
			tried = p.try(lastingIf(p.mustFinish(ctx, job)), job) || tried
		}
		if p.overtaken != nil {
			return nil, p.overtaken
		} else if p.DryRun {
			p.moveObjects(ctx, survey)
			survey.Jobs = slices.DeleteFunc(survey.Jobs, func(j api.Job) bool {
				return p.failures[j.PID] == nil && j.Kind != api.JobIdleLogin
			})
			return p.result(survey), context.Cause(ctx)
		} else if !tried && (!slices.Contains(survey.Objects, api.UnfinishedMigration) ||
			retry.Pause(ctx, settleTime/4) != nil) {
			break
		}
	}
	if release(); ctx.Err() != nil {
		return nil, p.interrupted(ctx, survey)
	} else if !p.Force { // otherwise they are about to leave
		p.scatter(ctx, survey)
	}
	return p.settle(ctx)
}

func (p *pass) survey(ctx context.Context, node id.Node) (s api.Survey, err error) {
	params := api.SurveyParams{Node: node, Caller: p.Caller, Separate: p.separate,
		Drained: p.draining && node == p.node}
	if err = p.Call(ctx, api.MethodSurvey, params, &s); err == nil {
		p.sharedTmp[node] = s.SharedTmp
		p.nameAwayJobs(s.Jobs)
		return s, nil
	}
	var status api.ClusterStatus
	if params.Drained && p.Call(ctx, api.MethodClusterStatus, api.StatusParams{}, &status) == nil {
		if info, _ := status.Find(node); info.State == api.Up {
			return s, setToUp(info)
		}
	}
	return s, errno.New(errno.KindOf(err), "list the jobs", node, "%w", withoutOrigin(err))
}

func setToUp(info api.NodeInfo) error {
	return fmt.Errorf("node %d was set to UP during the drain (%s)", info.Node, info.Cause)
}

// checkTempFiles returns an error if a job of the pass's node might not find its temporary files after a migration.
// That is only a guess, so the error also has the obstacle that a dry run finds.
func (p *pass) checkTempFiles(ctx context.Context, job api.Job, m api.MigrateFrom) error {
	to := m.To
	if job.TempFile != "" {
		if _, tried := p.obstacles[job.PID]; !tried {
			m.DryRun, m.HoldPorts = true, false
			p.obstacles[job.PID] = reasonOf(p.Call(ctx, api.MethodMigrateFrom, m, &api.Migrated{}))
		}
		if err := p.obstacles[job.PID]; err != nil {
			return fmt.Errorf("%s; it may also need the node-local file %q", err.Error(), job.TempFile)
		}
		return fmt.Errorf("it may need the node-local file %q; wait for the job, or remove the file", job.TempFile)
	} else if !p.sharedTmp[p.node] {
		return nil
	}
	if _, known := p.sharedTmp[to]; !known {
		if _, err := p.survey(ctx, to); err != nil && !errno.Is(err, errno.NotFound) { // an earlier release
			return err
		}
	}
	if !p.sharedTmp[to] {
		return fmt.Errorf("node %d does not have the shared /tmp; reboot that node first", to)
	}
	return nil
}

// settle moves the IPC objects, and returns the result once it is empty, or has had time to become so.
func (p *pass) settle(ctx context.Context) (r *Result, err error) {
	began := time.Now()
	for {
		survey, err := p.survey(ctx, p.node)
		if err == nil && p.moveObjects(ctx, survey) {
			survey, err = p.survey(ctx, p.node)
		}
		if err != nil {
			return nil, err
		}
		r = p.result(survey)
		limit, mayClose := settleTime, func(name string) bool { return p.objects[name] == nil }
		if len(r.Jobs) == 0 && slices.ContainsFunc(survey.Objects, mayClose) {
			limit = relayTime
		}
		if r.Empty() || time.Since(began) > limit || retry.Pause(ctx, settleTime/10) != nil {
			return r, context.Cause(ctx)
		}
	}
}

func (p *pass) result(s api.Survey) *Result {
	r := &Result{Jobs: slices.Clone(p.stranded), dryRun: p.DryRun}
	for _, job := range s.Jobs {
		if job.Kind == api.JobIdleLogin {
			r.Logins = append(r.Logins, job)
			continue
		}
		err := cmp.Or(p.failures[job.PID], errors.New("it started or changed during the drain"))
		r.Jobs = append(r.Jobs, Remnant{Job: job, Reason: err.Error()})
	}
	r.Objects = p.remainingObjects(s, len(r.Jobs) > 0 && !p.Force)
	return r
}

// try makes the next step for a job, and reports whether another pass may make progress.
func (p *pass) try(ctx context.Context, job api.Job) bool {
	if p.attempts[job.PID] >= maxAttempts || ctx.Err() != nil {
		return false
	}
	var err error
	switch {
	case job.Kind == api.JobIdleLogin, p.rehearsed[job.PID]:
		return false
	case job.Kind == api.JobLogin:
		p.failures[job.PID] = errors.New("it uses the terminal of a login; end it, or start it with nohup")
		return false
	case slices.Contains(job.PIDs, p.Caller) && !p.Watched:
		p.failures[job.PID] = errors.New("this command runs in it; type the command on another node")
		return false
	case slices.Contains(job.PIDs, p.Caller) && p.DryRun: // it cannot be tried while the caller waits for the result
		return false
	case job.Kind == api.JobMixed && len(job.Callers) == 0:
		p.failures[job.PID] = errors.New("it has a parent on another node, and processes that began here")
		return false
	case job.Kind == api.JobMixed && len(job.Callers) > 1 && len(job.Addresses) > 0:
		p.failures[job.PID] = fmt.Errorf("several commands of other nodes share its address %s", job.Addresses[0])
		return false
	case job.Kind == api.JobMixed:
		for _, pid := range job.Callers {
			err = cmp.Or(err, p.migrate(ctx, job, p.node, pid.Home(), []id.PID{pid}, true))
		}
	case len(job.Away) > 0:
		err = p.gather(ctx, job)
	default:
		first := p.gathered[job.PID]
		if job.Kind == api.JobGuests {
			first = job.PID.Home()
		}
		err = p.toAny(ctx, job, job.Kind == api.JobFree, first)
	}
	if p.failures[job.PID] = err; err != nil || len(job.Away) == 0 {
		p.attempts[job.PID]++
	}
	if p.DryRun && err == nil {
		for _, pid := range slices.AppendSeq(slices.Clone(job.PIDs), maps.Keys(job.Away)) {
			p.rehearsed[pid] = true
		}
	}
	return true
}

// toAny migrates a job to the first node that takes it, and otherwise returns the first error. first may be 0.
func (p *pass) toAny(ctx context.Context, job api.Job, adopt bool, first id.Node) (failed error) {
	var required id.Node
	if adopt {
		if required, failed = p.serverNode(ctx, job); failed != nil {
			return failed
		}
	}
	targets, err := p.targets(ctx, cmp.Or(required, first))
	if err != nil {
		return err
	} else if p.overtaken != nil && !p.serverIsAway(ctx, job) {
		return p.overtaken
	} else if targets[0] == required && !p.separate && !job.Server {
		targets = targets[:1]
	}
	for _, to := range targets {
		err := p.migrate(ctx, job, p.node, to, job.PIDs, adopt)
		if err == nil {
			p.lastTarget = to
		}
		if err == nil && adopt && job.Server {
			p.serverMoved(job, to)
		}
		if err == nil || errno.Is(err, errno.Unknown) { // the job may be anywhere now
			return err
		}
		failed = cmp.Or(failed, err)
	}
	return failed
}

// targets returns the best nodes for a job in order, beginning with first if that is available.
func (p *pass) targets(ctx context.Context, first id.Node) (nodes []id.Node, err error) {
	var loads api.Loads
	if err := p.Call(ctx, api.ProcessLoads, api.ListLoads{Pick: !p.DryRun}, &loads); err != nil {
		return nil, err
	}
	var status api.ClusterStatus
	if err := p.Call(ctx, api.MethodClusterStatus, api.StatusParams{}, &status); err != nil {
		return nil, err
	}
	p.noteUndrain(&status)
	remove := func(match func(api.Load) bool) { loads.Loads = slices.DeleteFunc(loads.Loads, match) }
	remove(func(l api.Load) bool {
		info, _ := status.Find(l.Node)
		return l.Node == p.node || l.Error != "" || info.State != api.Up
	})
	for len(nodes) < maxTargets && len(loads.Loads) > 0 {
		best, found := api.Loads{Loads: slices.DeleteFunc(slices.Clone(loads.Loads),
			func(l api.Load) bool { return !slices.Contains(p.Prefer, l.Node) })}.Best()
		if !found {
			best, _ = loads.Best()
		}
		if slices.ContainsFunc(loads.Loads, func(l api.Load) bool { return l.Node == first }) {
			best = first
		}
		nodes = append(nodes, best)
		remove(func(l api.Load) bool { return l.Node == best })
	}
	if len(nodes) == 0 {
		return nil, errors.New("no other node is UP")
	}
	return nodes, nil
}

func (p *pass) migrate(ctx context.Context, job api.Job, from, to id.Node, pids []id.PID, adopt bool) error {
	m := p.migration(job, from, to, pids, adopt)
	if from == p.node && !p.Force {
		if err := p.checkTempFiles(ctx, job, m); err != nil {
			return err
		}
	}
	if from == p.node {
		if err := p.recallObjects(ctx, to, false); err != nil && !p.Force {
			return err
		}
	}
	return p.request(ctx, job, m)
}

// migration returns the request for some processes of a job.
func (p *pass) migration(job api.Job, from, to id.Node, pids []id.PID, adopt bool) api.MigrateFrom {
	if from != p.node || p.draining { // then the services have left, or are leaving
		job.Addresses = nil
	}
	return api.MigrateFrom{Node: from, Addresses: job.Addresses, PID: pids[0], With: pids[1:], To: to, Job: adopt,
		DryRun: p.DryRun, AsIfUp: p.DryRun && p.refilling, HoldPorts: p.holds && from == p.node}
}

// request performs a migration, and reports it.
func (p *pass) request(ctx context.Context, job api.Job, m api.MigrateFrom) error {
	var done api.Migrated
	job.Addresses = m.Addresses
	err := p.Call(ctx, api.MethodMigrateFrom, m, &done)
	if err == nil && len(done.With) > 0 {
		p.Moved(Move{job, done.With})
	}
	if done.Stranded != "" {
		p.stranded = append(p.stranded,
			Remnant{Job: job, Reason: "its address has not followed it: " + done.Stranded})
	}
	return reasonOf(err)
}

// reasonOf returns the error of a migration without the job and its node, which the caller names.
func reasonOf(err error) error {
	if e, ours := errors.AsType[*errno.Error](err); ours {
		_, reason, _ := strings.Cut(e.Text, "cannot migrate the processes: ")
		return errno.New(e.Kind, "", 0, "%s", cmp.Or(reason, e.Text))
	}
	return err
}
