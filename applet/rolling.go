package applet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/drain"
	"ssi/internal/api"
	"ssi/internal/errno"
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
	firmware, json             bool
	nodes                      []string

	out    io.Writer // for progress
	report roundReport
}

// roundReport is the output of `ssi reboot --rolling --json`.
type roundReport struct {
	Nodes     []id.Node     `json:"nodes"` // in order
	Done      int           `json:"done"`  // how many of them have rebooted
	Stopped   string        `json:"stopped,omitempty"`
	Cancelled bool          `json:"cancelled,omitempty"`
	Ended     time.Time     `json:"ended,omitzero"`
	Log       []string      `json:"log,omitempty"`    // the latest sentences
	Drains    []drainReport `json:"drains,omitempty"` // of a dry run
	Error     string        `json:"error,omitempty"`  // why the command has failed
}

func (r *rolling) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&r.on, "rolling", false, "reboot all nodes, one at a time, and keep their jobs running")
	f.StringSliceVar(&r.nodes, "node", nil, "with --rolling: reboot only this `NODE`; may be repeated")
	f.BoolVar(&r.dryRun, "dry-run", false, "with --rolling: only report what would move and what would be lost")
	f.BoolVar(&r.resume, "resume", false, "with --rolling: continue a stopped round, or show the current or last one")
	f.BoolVar(&r.cancel, "cancel", false, "with --rolling: end the round")
	f.BoolVar(&r.firmware, "firmware", false, "with --rolling: reboot through the firmware, not by kexec")
	f.BoolVar(&r.json, "json", false, "with --rolling: print the outcome as JSON, and no progress")
	exclusive(cmd, "rolling", "kexec", "kernel")
	exclusive(cmd, "dry-run", "resume", "cancel")
	exclusive(cmd, "node", "resume", "cancel")
}

// misused reports whether one of its flags was given without --rolling.
func (r *rolling) misused() bool {
	return !r.on && (r.dryRun || r.resume || r.cancel || r.firmware || r.json || len(r.nodes) > 0)
}

// run performs the command, and prints the report.
func (r *rolling) run(cmd *cobra.Command, force bool) error {
	if r.out, r.report.Nodes = r.env.Stdout, []id.Node{}; r.json {
		r.out = io.Discard
	}
	err := r.perform(cmd.Context(), force)
	if err != nil {
		r.report.Error = err.Error()
	}
	return errors.Join(err, output(cmd, r.env, r.report, func(io.Writer) {}))
}

func (r *rolling) perform(ctx context.Context, force bool) (err error) {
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
			return r.rehearse(ctx, p.Nodes, force)
		}
	}
	watching, stop := notifyInterrupt(ctx)
	defer stop()
	round, err := Call[api.Round](ctx, r.env, api.MethodRound, p)
	if r.resume && errno.Is(err, errno.NotFound) {
		return r.showLast(ctx, err)
	} else if err != nil {
		return err
	}
	return r.follow(watching, round, printed)
}

// showLast prints how the last round has ended. It returns none if there has been no round.
func (r *rolling) showLast(ctx context.Context, none error) error {
	if _, err := status(ctx, r.env, api.StatusParams{Barrier: true}); err != nil { // this node may have just booted
		return err
	}
	round, err := Call[api.Round](ctx, r.env, api.MethodRound, api.RoundParams{})
	if err != nil || len(round.Nodes) == 0 && !round.Cancelled {
		return cmp.Or(err, none)
	} else if !round.Ended.IsZero() {
		fmt.Fprintf(r.out, "The last rolling reboot finished %s ago.\n", age(r.env.Now().Sub(round.Ended)))
	}
	return r.follow(ctx, round, round.Omitted+len(round.Log)-1)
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
			fmt.Fprintf(r.out, "%s (%d) is skipped: it is a witness or is not running.\n", info.Name, info.Node)
		default:
			nodes = append(nodes, info.Node)
		}
	}
	server := r.rootServer(ctx)
	rank := map[id.Node]int{s.Self: 1}
	rank[server] = -1
	slices.SortStableFunc(nodes, func(a, b id.Node) int { return cmp.Compare(rank[a], rank[b]) })
	fmt.Fprintf(r.out, "Order of the nodes: %s. While a node reboots:\n"+
		"  its services restart on other nodes, and its logins end;\n"+
		"  connections to its own addresses stall.\n", strings.Trim(fmt.Sprint(nodes), "[]"))
	if slices.Contains(nodes, server) {
		fmt.Fprintf(r.out,
			"Node %d serves the root. Unless another node can take it over, file access waits.\n", server)
	}
	if slices.Contains(nodes, s.Self) {
		fmt.Fprintf(r.out,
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
func (r *rolling) rehearse(ctx context.Context, nodes []id.Node, force bool) (failed error) {
	for _, n := range nodes {
		run := &drainRun{env: r.env, out: r.out, dryRun: true, force: force, watched: true,
			report: drainReport{Node: n, Moves: []drain.Move{}}}
		if err := run.drain(ctx, n, nil); err != nil {
			failed, run.report.Error = cmp.Or(failed, err), err.Error()
		}
		r.report.Nodes, r.report.Drains = append(r.report.Nodes, n), append(r.report.Drains, run.report)
	}
	return failed
}

// follow prints the log of a round, except for the given number of sentences, until the round is no longer active.
func (r *rolling) follow(ctx context.Context, round api.Round, printed int) error {
	for failures := 0; ; {
		r.report = roundReport{Nodes: append([]id.Node{}, round.Nodes...), Done: round.Done, Stopped: round.Stopped,
			Cancelled: round.Cancelled, Ended: round.Ended, Log: round.Log}
		for _, line := range round.Log[min(max(printed-round.Omitted, 0), len(round.Log)):] {
			fmt.Fprintln(r.out, line)
		}
		switch printed = round.Omitted + len(round.Log); {
		case round.Stopped != "":
			return fmt.Errorf("the round has stopped at %s. `ssi reboot --rolling --resume` continues it, "+
				"and --cancel ends it", round.Stopped)
		case round.Cancelled && !r.cancel:
			return errors.New("the round was cancelled")
		case round.Finished():
			return nil
		}
		if retry.Pause(ctx, followInterval) != nil {
			return errors.New("the round goes on. `ssi reboot --rolling --resume` shows it, and --cancel ends it")
		}
		if next, err := Call[api.Round](ctx, r.env, api.MethodRound, api.RoundParams{}); err == nil {
			round, failures = next, 0
		} else if failures++; failures == followTries {
			return fmt.Errorf("cannot watch the round, which may go on: %w", err)
		}
	}
}
