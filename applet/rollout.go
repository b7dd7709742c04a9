package applet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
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
	// switchTime is how long a node may take to go over to a program, and back.
	switchTime = 3 * time.Minute
	// retireTime is how long roles take to follow that nobody depends on.
	retireTime = 1500 * time.Millisecond
)

// rollout is one run of `ssi upgrade`.
type rollout struct {
	env                  *Env
	says                 io.Writer
	drain, dryRun, force bool
	program              []byte
	sum                  string
	nodes                []*upgradee // in the order of their turns
}

type upgradee struct {
	Node id.Node `json:"node"`
	Name string  `json:"name"`
	api.UpgradeStatus
	info api.NodeInfo
}

func (n *upgradee) String() string { return fmt.Sprintf("%s (%d)", n.Name, n.Node) }

// workingNodes resolves the arguments of --node, which must be up.
func workingNodes(ctx context.Context, env *Env, s *api.ClusterStatus, named []string) (map[id.Node]bool, error) {
	nodes := map[id.Node]bool{}
	for _, arg := range named {
		n, err := nodeArg(ctx, env, arg)
		if err != nil {
			return nil, err
		} else if err := checkRunning(s, n); err != nil {
			return nil, err
		}
		nodes[n] = true
	}
	return nodes, nil
}

// checkRunning fails unless a node is UP or drained.
func checkRunning(s *api.ClusterStatus, n id.Node) error {
	if info, found := s.Find(n); !found || info.State == api.NeverUp {
		return fmt.Errorf("there is no node %d; `cluster` lists the nodes", n)
	} else if !info.Works() {
		return fmt.Errorf("node %d is %s; try again when it has booted", n, info.State)
	}
	return nil
}

// choose finds the nodes, of which the one with init comes last, and asks what they run.
func (r *rollout) choose(ctx context.Context, named []string) error {
	s, err := status(ctx, r.env, api.StatusParams{Barrier: true})
	if err != nil {
		return err
	}
	if err := s.CanSpareVoter(); err != nil && !r.force {
		return err
	}
	only, err := workingNodes(ctx, r.env, s, named)
	if err != nil {
		return err
	}
	for _, info := range s.Nodes {
		n := &upgradee{Node: info.Node, Name: info.Name, info: info}
		if len(only) > 0 && !only[n.Node] {
			continue
		} else if !info.Works() {
			fmt.Fprintf(r.says, "%v is %s and is skipped.\n", n, info.State)
			continue
		}
		if err := r.ask(ctx, n); errno.Is(err, errno.NotFound) {
			return fmt.Errorf("%v runs a version without `ssi upgrade`: "+
				"install the new version there and restart the node, or select the other nodes with --node", n)
		} else if err != nil {
			return err
		}
		r.nodes = append(r.nodes, n)
	}
	if i := slices.IndexFunc(r.nodes, func(n *upgradee) bool { return n.info.Init }); i >= 0 {
		r.nodes = slices.Concat(r.nodes[:i], r.nodes[i+1:], r.nodes[i:i+1])
	}
	return nil
}

func (r *rollout) params(n *upgradee) api.UpgradeParams {
	return api.UpgradeParams{Node: n.Node, SHA256: r.sum, Size: int64(len(r.program)), DryRun: r.dryRun,
		Drain: r.drain && n.info.Role != api.RoleWitness && n.info.State == api.Up, Force: r.force}
}

func (r *rollout) ask(ctx context.Context, n *upgradee) error {
	s, err := Call[api.UpgradeStatus](ctx, r.env, api.MethodUpgradeStatus, r.params(n))
	if err == nil {
		n.UpgradeStatus = s
	}
	return err
}

func (r *rollout) run(ctx context.Context) error {
	var todo []*upgradee
	for _, n := range r.nodes {
		if n.SHA256 == r.sum && n.Behind["init"] == "" {
			fmt.Fprintf(r.says, "%v already runs this version.\n", n)
			continue
		}
		version, err := r.stage(ctx, n)
		if err != nil {
			return fmt.Errorf("%v: %s; no node was changed", n, message(err))
		}
		fmt.Fprintf(r.says, "%v can be upgraded from %s to %s.\n", n, n.Version, version)
		todo = append(todo, n)
	}
	if r.dryRun {
		return nil
	}
	for i, n := range todo {
		began := time.Now()
		if err := r.switchOver(ctx, n); err != nil {
			return fmt.Errorf("%v: %s; %d of %d nodes were upgraded", n, message(err), i, len(todo))
		}
		fmt.Fprintf(r.says, "[%d/%d] %v runs %s, after %.1f s.\n", i+1, len(todo), n, n.Version,
			time.Since(began).Seconds())
	}
	r.tellBehind(ctx)
	return nil
}

// stage gives a node the program, and returns the version of that.
func (r *rollout) stage(ctx context.Context, n *upgradee) (string, error) {
	for _, role := range []string{"rexecd", "iod"} {
		if sum := n.Behind[role]; sum != "" && sum != r.sum && n.SHA256 != r.sum && !r.force {
			return "", fmt.Errorf("its %s daemon was not replaced in the last upgrade and would be two versions "+
				"behind: stop the processes that depend on it, or use --force", role)
		}
	}
	defer meanwhile(r.env, fmt.Sprintf("%v is receiving the new binary", n))()
	daemon, err := r.env.Dial(ctx)
	if err != nil {
		return "", err
	}
	defer func() { _ = daemon.Close() }()
	conn, err := daemon.Upgrade(ctx, api.MethodUpgradeStage, r.params(n), nil) // the daemon has a limit
	if err != nil {
		return "", err
	}
	var said api.UpgradeStaged
	_, unsent := conn.Write(r.program)
	if err := json.NewDecoder(conn).Decode(&said); err != nil {
		return "", fmt.Errorf("cannot send the new binary: %w", cmp.Or(unsent, err))
	} else if said.Error != "" {
		return "", errors.New(said.Error)
	}
	return said.Version, nil
}

// switchOver returns when a node runs the program, or has gone back. The daemon that is asked may be its own.
func (r *rollout) switchOver(ctx context.Context, n *upgradee) error {
	if r.params(n).Drain {
		told := *r.env
		told.Stdout = r.says
		if _, err := drainGroups(ctx, &told, n.Node); err != nil {
			return err
		}
	}
	defer meanwhile(r.env, fmt.Sprintf("%v is starting the new binary", n))()
	if _, err := Call[struct{}](ctx, r.env, api.MethodUpgradeSwitch, r.params(n)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, switchTime)
	defer cancel()
	for range retry.Until(ctx, 100*time.Millisecond, 100*time.Millisecond) {
		switch err := r.ask(ctx, n); {
		case err != nil || n.Switching:
		case n.Error != "" || n.SHA256 != r.sum:
			return fmt.Errorf("%s; the node still runs %s", cmp.Or(n.Error, "the node restarted during the upgrade"),
				n.Version)
		default:
			return nil
		}
	}
	return fmt.Errorf("the upgrade did not finish within %v: see `ssi status` and the node's console", switchTime)
}

// tellBehind names the roles that have not followed.
func (r *rollout) tellBehind(ctx context.Context) {
	patience, cancel := context.WithTimeout(ctx, retireTime)
	defer cancel()
	for _, n := range r.nodes {
		for r.ask(ctx, n) == nil && len(n.Behind) > 0 {
			if retry.Pause(patience, retireTime/10) != nil {
				fmt.Fprintf(r.says, "%v: still running the old version of %s; "+
					"each daemon is upgraded automatically once the processes that use it have exited.\n", n,
					strings.Join(slices.Sorted(maps.Keys(n.Behind)), " and "))
				break
			}
		}
	}
}
