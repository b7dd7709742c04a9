package applet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

func newReload(env *Env) *cobra.Command {
	var nodes []string
	var force bool
	cmd := &cobra.Command{
		Use: "reload [--node NODE]…",
		Long: `reload applies each node's /etc/ssi/ssi.toml while processes keep running. It
lists the settings that changed, and those that need a reboot. Requires root.

First, every node checks its file. If one has a mistake, no node is changed. The
nodes with changes then restart their node daemon, one at a time. Nodes that are
down are skipped; they read their file when they boot.`,
		Example: `  ssi config check     show what would change
  ssi reload`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx := cmd.Context()
			s, err := Status(ctx, env)
			if err != nil {
				return err
			}
			all, err := checkConfigs(ctx, env, s, nodes)
			if err == nil && !force && slices.ContainsFunc(all, func(n *nodeConfig) bool {
				return n.votes && n.pending()
			}) {
				err = s.CanSpareVoter()
			}
			if err != nil {
				return reportConfigs(cmd, env, all, fmt.Errorf("%s; no node was changed", message(err)))
			}
			return reportConfigs(cmd, env, all, reloadAll(ctx, env, all))
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&nodes, "node", nil, "check and reload only this `NODE`; may be repeated")
	f.BoolVar(&force, "force", false, "proceed even if a voter is down")
	f.Bool("json", false, "print the result as JSON")
	return Manual(cmd, ExitPlain, "ssi-config(1)", "ssi-doctor(1)")
}

// nodeConfig is the result of checking or reloading one file. Node is 0 if the command checked it by itself.
type nodeConfig struct {
	Node    id.Node            `json:"node,omitempty"`
	Name    string             `json:"name,omitempty"`
	File    string             `json:"file"`
	Skipped bool               `json:"skipped,omitempty"` // the node is not up
	Error   string             `json:"error,omitempty"`
	Changes []api.ConfigChange `json:"changes,omitempty"`
	Applied bool               `json:"applied"`

	sum   string
	votes bool
}

func (n *nodeConfig) String() string { return fmt.Sprintf("%s (%d)", n.Name, n.Node) }

func (n *nodeConfig) pending() bool { return slices.ContainsFunc(n.Changes, api.ConfigChange.Reloads) }

func (n *nodeConfig) check(ctx context.Context, env *Env) (api.ConfigStatus, error) {
	s, err := Call[api.ConfigStatus](ctx, env, api.MethodConfigCheck, api.ConfigParams{Node: n.Node})
	if errno.Is(err, errno.NotFound) {
		err = errors.New("runs a version without `ssi reload`: upgrade it, or select the other nodes with --node")
	}
	return s, err
}

// checkConfigs has the named nodes, or all, check their files.
func checkConfigs(ctx context.Context, env *Env, s *api.ClusterStatus, named []string) ([]*nodeConfig, error) {
	only, err := workingNodes(ctx, env, s, named)
	if err != nil {
		return nil, err
	}
	var all []*nodeConfig
	var wg sync.WaitGroup
	calls := make(chan struct{}, 8) // bounds the connections to the daemon
	for _, info := range s.Nodes {
		if len(only) > 0 && !only[info.Node] {
			continue
		}
		n := &nodeConfig{Node: info.Node, Name: info.Name, File: config.Path, votes: info.Votes(),
			Skipped: !info.Works() && info.Node != s.Self}
		if all = append(all, n); n.Skipped {
			continue
		}
		calls <- struct{}{}
		wg.Go(func() {
			defer func() { <-calls }()
			status, err := n.check(ctx, env)
			if n.sum, n.Error, n.Changes = status.SHA256, status.Error, status.Changes; err != nil {
				n.Error = message(err)
			}
		})
	}
	wg.Wait()
	return all, configErrors(all)
}

// configErrors returns the errors of all nodes as one, in which nodes with the same error are grouped.
func configErrors(all []*nodeConfig) error {
	if len(all) == 0 {
		return errors.New("this node has not joined its cluster yet; see `ssi status`")
	}
	var texts []string
	nodes := map[string][]string{}
	for _, n := range all {
		if n.Error != "" && nodes[n.Error] == nil {
			texts = append(texts, n.Error)
		}
		nodes[n.Error] = append(nodes[n.Error], n.String())
	}
	if len(texts) == 0 {
		return nil
	}
	for i, text := range texts {
		texts[i] = strings.Join(nodes[text], ", ") + ": " + text
	}
	return errors.New(strings.Join(texts, "; "))
}

// reloadAll reloads the nodes that have changes, and stops at the first failure.
func reloadAll(ctx context.Context, env *Env, all []*nodeConfig) error {
	for _, n := range all {
		if !n.pending() {
			continue
		}
		if err := n.reload(ctx, env); err != nil {
			n.Error = message(err)
			break
		}
		n.Applied = true
	}
	return configErrors(all)
}

// reload returns when the node serves with the file that it has checked.
func (n *nodeConfig) reload(ctx context.Context, env *Env) error {
	defer meanwhile(env, fmt.Sprintf("%v is reloading", n))()
	_, unanswered := Call[struct{}](ctx, env, api.MethodConfigReload, api.ConfigParams{Node: n.Node, SHA256: n.sum})
	ctx, cancel := context.WithTimeout(ctx, switchTime)
	defer cancel()
	// The restart may overtake the reply, so only the node's state tells the outcome.
	for range retry.Until(ctx, 20*time.Millisecond, 200*time.Millisecond) {
		switch s, err := n.check(ctx, env); {
		case err != nil || s.Busy:
		case s.SHA256 != n.sum:
			return errors.New(cmp.Or(s.Error, n.File+" has changed since it was checked"))
		case slices.ContainsFunc(s.Changes, api.ConfigChange.Reloads):
			return cmp.Or(unanswered, errors.New(cmp.Or(s.Failure, "the node did not apply the file")))
		default:
			return nil
		}
	}
	return fmt.Errorf("the reload did not finish within %v: see `ssi status` and the node's console", switchTime)
}

// reportConfigs prints the results and returns err, which holds their errors.
func reportConfigs(cmd *cobra.Command, env *Env, all []*nodeConfig, err error) error {
	if all == nil {
		return err
	}
	return cmp.Or(err, output(cmd, env, all, func(w io.Writer) {
		for _, n := range all {
			n.print(w)
		}
	}))
}

func (n *nodeConfig) print(w io.Writer) {
	switch {
	case n.Error != "":
		return
	case n.Node == 0:
		fmt.Fprintf(w, "%s: valid\n", inputName(n.File))
	case n.Skipped:
		fmt.Fprintf(w, "%v: not up, skipped\n", n)
	case n.Applied:
		fmt.Fprintf(w, "%v: reloaded\n", n)
	case len(n.Changes) == 0:
		fmt.Fprintf(w, "%v: valid, no changes\n", n)
	default:
		fmt.Fprintf(w, "%v: valid\n", n)
	}
	effects := map[string]string{
		api.NeedsReload: "needs a reload", api.NeedsBoth: "needs a reload, then a reboot of each node",
		api.NeedsReboot: "needs a reboot", api.NeedsNewCluster: "has no effect on an existing cluster",
	}
	if n.Applied {
		effects[api.NeedsReload], effects[api.NeedsBoth] = "applied", "needs a reboot of each node"
	}
	for _, c := range n.Changes {
		fmt.Fprintf(w, "  %s: %s -> %s (%s)\n", c.Key, c.Old, c.New, cmp.Or(effects[c.Needs], c.Needs))
	}
}
