package main

import (
	"context"
	"fmt"
	"time"

	"ssi/internal/id"
)

const (
	oneByOne = 6 * time.Second
	many     = 5 * time.Second

	nodeBinary = "/sbin/ssi" // the program on a node
	emptyPeer  = "fork+exec of an empty Go program"
)

// measureOnnode measures remote execution as a user types it and as a program
// that runs all the time does it.
func measureOnnode(ctx context.Context, s *site) ([]Result, error) {
	onnode := []string{nodeBinary, "onnode", "2", "true"}
	single := load{Parallel: 1, For: oneByOne, Max: 300}
	whole := Result{Figure: "onnode 2 true, one after the other", Unit: ms}
	client := Result{Figure: "the same by a running client", Unit: ms}

	if err := s.timed(ctx, &whole, jobProcs, order{Load: single, Argv: onnode}); err != nil {
		return nil, err
	}
	if err := s.timed(ctx, &client, jobRexec, order{Load: single, Argv: []string{"true"}, Node: 2}); err != nil {
		return nil, err
	}

	srv, sshErr := s.sshServer(ctx)
	keepErr := sshErr
	if sshErr == nil {
		keepErr = srv.keep(ctx)
	}
	bySSH := func(name, unit string, l load, err error, argv []string) Peer {
		var got samples
		if err == nil {
			got, err = startProcesses(ctx, l, "", argv)
		}
		return peer(name, unit, got, err)
	}
	slow := load{Parallel: 1, For: oneByOne, Max: 40}
	whole.Peers = []Peer{bySSH("ssh, shared connection", ms, single, keepErr, sharedArgv("true")),
		bySSH("ssh between two netns", ms, slow, sshErr, sshArgv("true"))}
	results := []Result{whole, client}
	for _, parallel := range []int{2, 8} {
		l := load{Parallel: parallel, For: many}
		r := s.rate(ctx, fmt.Sprintf("onnode 2 true, %d at a time", parallel), jobProcs, order{Load: l, Argv: onnode})
		r.Peers = append(r.Peers, bySSH("ssh between two netns", perSec, l, sshErr, sshArgv("true")))
		if parallel == 8 && s.empty != "" {
			got, err := s.inNode(ctx, 1, jobProcs, order{Load: l, Argv: []string{s.empty}})
			r.Peers = append(r.Peers, peer(emptyPeer, perSec, got, err))
		}
		results = append(results, r)
	}
	o := order{Load: load{Parallel: 8, For: many}, Argv: []string{"true"}, Node: 2}
	return append(results, s.rate(ctx, "running client, 8 at a time", jobRexec, o)), nil
}

// rate is how often a job on node 1 gets something done in a second.
func (s *site) rate(ctx context.Context, figure, job string, o order) Result {
	got, err := s.inNode(ctx, 1, job, o)
	p := peer("", perSec, got, err)
	return Result{Figure: figure, Unit: perSec, Stats: p.Stats, Error: p.Error}
}

// timed does a job on node 1 that asks node 2, and notes what CPU time each took
// for a call: other than the time that passed, it hardly depends on what else the
// machine does.
func (s *site) timed(ctx context.Context, r *Result, job string, o order) error {
	var used [2]time.Duration
	for i := range used {
		before, err := s.cpuTime(id.Node(i + 1))
		if err != nil {
			return err
		}
		used[i] = -before
	}
	got, err := s.inNode(ctx, 1, job, o)
	if err != nil {
		return err
	}
	for i := range used {
		after, err := s.cpuTime(id.Node(i + 1))
		if err != nil {
			return err
		}
		used[i] += after
	}
	per := func(i int) string {
		return number(float64(used[i]) / float64(time.Millisecond) / float64(len(got.Durations)))
	}
	r.Stats = got.stats(r.Unit)
	r.Note = fmt.Sprintf("%s ms of CPU time on the caller's node and %s ms on the other one a command", per(0), per(1))
	return nil
}

// measureDD measures what a command on another node can write into a pipe.
func measureDD(ctx context.Context, s *site) ([]Result, error) {
	dd := []string{"dd", "if=/dev/zero", "bs=1M", "status=none"}
	l := load{For: 6 * time.Second}
	r := Result{Figure: "onnode 2 dd if=/dev/zero into a pipe", Unit: mbPerSec}
	got, err := s.inNode(ctx, 1, jobRead, order{Load: l, Argv: append([]string{nodeBinary, "onnode", "2"}, dd...)})
	if err != nil {
		return nil, err
	}
	r.Stats = got.stats(mbPerSec)
	if _, err = s.sshServer(ctx); err == nil {
		got, err = readOutput(ctx, l.For, sshArgv(dd...))
	}
	r.Peers = []Peer{peer("ssh between two netns", mbPerSec, got, err)}
	got, err = s.inNode(ctx, 1, jobRead, order{Load: l, Argv: dd})
	r.Peers = append(r.Peers, peer("dd into the same pipe, no network", mbPerSec, got, err))
	return []Result{r}, nil
}

// measurePS measures the list of all processes of the cluster.
func measurePS(ctx context.Context, s *site) ([]Result, error) {
	l := load{Parallel: 1, For: oneByOne, Max: 60}
	got, err := s.inNode(ctx, 1, jobProcs, order{Load: l, Argv: []string{nodeBinary, "ps", "aux"}})
	if err != nil {
		return nil, err
	}
	r := Result{Figure: "ssi ps aux over 3 nodes", Unit: ms, Stats: got.stats(ms)}
	got, err = s.inNode(ctx, 1, jobProcs, order{Load: l, Argv: []string{"ps", "aux"}})
	r.Peers = []Peer{peer("ps aux (procps), one node", ms, got, err)}
	return []Result{r}, nil
}
