package applet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// followInterval is how often the progress of a rolling reboot is read.
	followInterval = 200 * time.Millisecond
	// followTries is how many of those requests may fail in a row, as when the node daemon restarts.
	followTries = 300
)

// rolling is one run of `ssi reboot --rolling`.
type rolling struct {
	env                        *Env
	on, dryRun, resume, cancel bool
	firmware                   bool
	nodes                      []string
}

func (r *rolling) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&r.on, "rolling", false, "reboot all nodes, one at a time, and keep their jobs running")
	f.StringSliceVar(&r.nodes, "node", nil, "with --rolling: reboot only this `NODE`; may be repeated")
	f.BoolVar(&r.dryRun, "dry-run", false, "with --rolling: only report what would move and what would be lost")
	f.BoolVar(&r.resume, "resume", false, "with --rolling: continue a round that has stopped, or watch one")
	f.BoolVar(&r.cancel, "cancel", false, "with --rolling: end the round")
	f.BoolVar(&r.firmware, "firmware", false, "with --rolling: reboot through the firmware, not by kexec")
	exclusive(cmd, "rolling", "kexec", "kernel")
	exclusive(cmd, "dry-run", "resume", "cancel")
	exclusive(cmd, "node", "resume", "cancel")
}

// misused reports whether one of its flags was given without --rolling.
func (r *rolling) misused() bool {
	return !r.on && (r.dryRun || r.resume || r.cancel || r.firmware || len(r.nodes) > 0)
}

func (r *rolling) run(ctx context.Context, force bool) (err error) {
	p := api.RoundParams{Action: api.RoundStart, Force: force, Firmware: r.firmware, Caller: id.PID(os.Getpid())}
	before, err := Call[api.Round](ctx, r.env, api.MethodRound, api.RoundParams{})
	if err != nil {
		return err
	}
	printed := before.Omitted + len(before.Log)
	switch {
	case r.cancel:
		p.Action = api.RoundCancel
	case r.resume:
		p.Action = api.RoundResume
	case before.Finished() || r.dryRun:
		if p.Nodes, err = r.plan(ctx, force); err != nil {
			return err
		} else if printed = 0; r.dryRun {
			return r.rehearse(ctx, p.Nodes)
		}
	}
	round, err := Call[api.Round](ctx, r.env, api.MethodRound, p)
	if err != nil {
		return err
	}
	return r.follow(ctx, round, printed)
}

// plan returns the nodes in order, and prints what the round cannot keep. The server of the root is first, because
// the others may boot its kernel. This node is last, because its logins end.
func (r *rolling) plan(ctx context.Context, force bool) (nodes []id.Node, err error) {
	s, err := status(ctx, r.env, api.StatusParams{Barrier: true})
	if err != nil {
		return nil, err
	} else if err := s.CanSpareVoter(); err != nil && !force {
		return nil, err
	}
	only, err := workingNodes(ctx, r.env, s, r.nodes)
	if err != nil {
		return nil, err
	}
	for _, info := range s.Nodes {
		switch {
		case len(only) > 0 && !only[info.Node]:
		case !info.Works() || info.Role == api.RoleWitness:
			fmt.Fprintf(r.env.Stdout, "%s (%d) is skipped: it is a witness or is not running.\n", info.Name, info.Node)
		default:
			nodes = append(nodes, info.Node)
		}
	}
	server := r.rootServer(ctx)
	rank := map[id.Node]int{s.Self: 1}
	rank[server] = -1
	slices.SortStableFunc(nodes, func(a, b id.Node) int { return cmp.Compare(rank[a], rank[b]) })
	fmt.Fprintf(r.env.Stdout, "Order of the nodes: %s. While a node reboots:\n"+
		"  its services restart on other nodes, and its logins end;\n"+
		"  connections to its own addresses stall.\n", strings.Trim(fmt.Sprint(nodes), "[]"))
	if slices.Contains(nodes, server) {
		fmt.Fprintf(r.env.Stdout,
			"Node %d serves the root. Unless another node can take it over, file access waits.\n", server)
	}
	if slices.Contains(nodes, s.Self) {
		fmt.Fprintf(r.env.Stdout,
			"Outside tmux or screen, this command ends with node %d. The round goes on; --resume shows it again.\n",
			s.Self)
	}
	return nodes, nil
}

// rootServer returns the node that has published the shared root, or 0.
func (r *rolling) rootServer(ctx context.Context) id.Node {
	get := api.RegistryGetParams{Key: api.KeyRoot}
	reply, err := Call[api.RegistryGetReply](ctx, r.env, api.MethodRegistryGet, get)
	var root api.RootInfo
	if err != nil || json.Unmarshal(reply.KV.Value, &root) != nil || root.Outside {
		return 0
	}
	return root.Node
}

// rehearse makes a dry run of each drain.
func (r *rolling) rehearse(ctx context.Context, nodes []id.Node) (failed error) {
	for _, n := range nodes {
		run := &drainRun{env: r.env, out: r.env.Stdout, dryRun: true, watched: true}
		failed = cmp.Or(failed, run.drain(ctx, n, nil))
	}
	return failed
}

// follow prints the log of a round, except for the given number of sentences, until the round is no longer active.
func (r *rolling) follow(ctx context.Context, round api.Round, printed int) error {
	for failures := 0; ; {
		for _, line := range round.Log[min(max(printed-round.Omitted, 0), len(round.Log)):] {
			fmt.Fprintln(r.env.Stdout, line)
		}
		switch printed = round.Omitted + len(round.Log); {
		case round.Stopped != "":
			return fmt.Errorf("the round has stopped at %s; then use --rolling --resume, or --cancel", round.Stopped)
		case round.Cancelled && !r.cancel:
			return errors.New("the round was cancelled")
		case round.Finished():
			return nil
		}
		if err := retry.Pause(ctx, followInterval); err != nil {
			return fmt.Errorf("the round goes on until `ssi reboot --rolling --cancel`: %w", err)
		}
		if next, err := Call[api.Round](ctx, r.env, api.MethodRound, api.RoundParams{}); err == nil {
			round, failures = next, 0
		} else if failures++; failures == followTries {
			return fmt.Errorf("cannot watch the round, which may go on: %w", err)
		}
	}
}
