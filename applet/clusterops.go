package applet

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
)

func newToken(env *Env) *cobra.Command {
	var params api.TokenParams
	var node uint16
	cmd := &cobra.Command{
		Use:   "token [--ttl DURATION] [--node N] [--witness]",
		Short: "create a one-time token for joining the cluster",
		Long: `token prints a one-time token, followed by the addresses that accept it; cluster
join reads both. Keep the token secret: anyone who has it can add a node. It is
valid once, until it expires, and only for this cluster. Requires root.`,
		Example: `  cluster token
  cluster token --ttl 24h --node 7 > token && scp token new:
  cluster token --witness`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			params.Node = id.Node(node)
			if cmd.Flags().Changed("node") && !params.Node.Valid() {
				return Usagef("--node %d: node numbers are 1 to %d", node, id.MaxNode)
			}
			if params.TTL <= 0 || params.TTL > api.MaxTokenTTL {
				return Usagef("--ttl %v: a token is valid for at most %v", params.TTL, api.MaxTokenTTL)
			}
			note := "" // after the token: who reads a terminal may take the first word
			err := answer(cmd, env, api.MethodClusterToken, params, func(w io.Writer, res api.TokenReply) {
				fmt.Fprintln(w, strings.Join(append([]string{res.Token}, res.Addrs...), "\n"))
				note = fmt.Sprintf("Valid for one use, until %s.\n", stamp(res.Expires))
			})
			fmt.Fprint(env.Stderr, note)
			return err
		},
	}
	f := cmd.Flags()
	f.DurationVar(&params.TTL, "ttl", api.DefaultTokenTTL, "how long the token is valid, such as 90s, 10m or 24h")
	f.Uint16Var(&node, "node", 0, "node `NUMBER` to assign (default: the lowest free number)")
	f.BoolVar(&params.Witness, "witness", false, "create a token for a witness; see cluster witness")
	f.Bool("json", false, "print it as JSON")
	return Manual(cmd, ExitPlain, "cluster-join(1)", "cluster-witness(1)", "cluster-revoke(1)")
}

func newRevoke(env *Env) *cobra.Command {
	var cause string
	cmd := &cobra.Command{
		Use:   "revoke NODE",
		Short: "permanently revoke the certificates of a node",
		Long: `revoke revokes all certificates of a node. Its connections close immediately, and
it cannot rejoin with those certificates. A node that is still in the cluster is
taken down. Once it is DOWN, it is no longer listed and its number can be reused:
run cluster token --node N, then cluster join --force on the machine. Requires
root.`,
		Example: `  cluster revoke 3 --cause "stolen"`,
		Args:    Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := nodeArg(cmd.Context(), env, args[0])
			if err != nil {
				return err
			}
			return answer(cmd, env, api.MethodClusterRevoke, api.RevokeParams{Node: n, Cause: cause},
				func(w io.Writer, res api.RevokeReply) {
					fmt.Fprintf(w, "Node %d is revoked.\n", res.Node)
				})
		},
		ValidArgsFunction: completeNodes(env, false),
	}
	cmd.Flags().StringVar(&cause, "cause", "", "reason to record in the cluster history")
	cmd.Flags().Bool("json", false, "print the result as JSON")
	return Manual(cmd, ExitPlain, "cluster-token(1)", "cluster-rotate-ca(1)", "clusternode_setstate(1)")
}

func newForce(env *Env) *cobra.Command {
	var yes bool
	var cause string
	cmd := &cobra.Command{
		Use:   "force [--yes]",
		Short: "continue without voters that are permanently lost",
		Long: `force recovers a cluster that has no quorum because voters are permanently lost.
It makes this node the only voter, and the cluster continues from this node's
state. Changes that did not reach this node are lost, so choose the node with the
highest transition number (run cluster -v on each).

First make sure that the other voters are switched off or disconnected. A voter
that is still running behind a network fault has no leader. When it reaches this
node again, it discards its copy of the state and rejoins with the same number.

force asks for confirmation unless --yes is given. Requires root.`,
		Example: `  cluster -v          is this the most recent node?
  cluster force`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := Status(cmd.Context(), env)
			if err != nil {
				return err
			}
			if !yes {
				if err := confirm(env, s); err != nil {
					return err
				}
			}
			return answer(cmd, env, api.MethodClusterForce, api.ForceParams{Cause: cause},
				func(w io.Writer, res api.ForceReply) {
					fmt.Fprintf(w, "Node %d is the only voter now (recovery %d).\n", s.Self, res.Recovery)
					for _, n := range res.Lost {
						fmt.Fprintf(w, "Node %d was left behind: it will rejoin with empty state when it returns.\n",
							n)
					}
				})
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "confirm that the other voters are off, without a prompt")
	cmd.Flags().StringVar(&cause, "cause", "", "reason to record in the cluster history")
	cmd.Flags().Bool("json", false, "print the result as JSON")
	return Manual(cmd, ExitPlain, "cluster-witness(1)", "cluster-rejoin(1)")
}

// confirm lets the operator say that the other voters are off.
func confirm(env *Env, s *api.ClusterStatus) error {
	if !env.onTerminal() {
		return Usagef("cannot ask for confirmation because stdin is not a terminal: " +
			"make sure that the other voters are off, then give --yes")
	}
	var voters []string
	for _, n := range s.Nodes {
		if n.Node != s.Self && (n.Role == api.RoleVoter || n.Role == api.RoleWitness) {
			voters = append(voters, fmt.Sprintf("%s (%s)", n.Name, n.Addr))
		}
	}
	return env.ask(fmt.Sprintf("Node %d becomes the only voter, at transition %d.\nVoters left behind: %s.\n"+
		"Are they switched off or cut off?",
		s.Self, s.Transition, orDash(strings.Join(voters, ", "))))
}

func newHistory(env *Env) *cobra.Command {
	var params api.HistoryParams
	var node string
	cmd := &cobra.Command{
		Use:   "history [-n COUNT] [--node NODE]",
		Short: "list membership transitions, oldest first",
		Long: `history lists membership changes. Each has a number that is the same on every
node, a time from the leader's clock, and a cause. The cluster keeps the last
1,024.`,
		Example: `  cluster history
  cluster history -n 0 --node 2    all of node 2`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if params.Limit < 0 {
				return Usagef("-n %d: the count must not be negative", params.Limit)
			}
			var err error
			if params.Node, err = optionalNode(cmd.Context(), env, node); err != nil {
				return err
			}
			return answer(cmd, env, api.MethodClusterHistory, params, func(w io.Writer, res api.HistoryReply) {
				fmt.Fprintln(w, "TRANSITION\tTIME\tNODE\tCHANGE\tCAUSE")
				for _, t := range res.Transitions {
					fmt.Fprintf(w, "%d\t%s\t%d\t%s\t%s\n", t.Epoch, stamp(t.Time), t.Node, change(t), orDash(t.Cause))
				}
			})
		},
	}
	cmd.Flags().IntVarP(&params.Limit, "count", "n", 20, "show the last `COUNT` transitions; 0 shows all")
	cmd.Flags().StringVar(&node, "node", "", "show only the transitions of `NODE`")
	cmd.Flags().Bool("json", false, "print them as JSON")
	return Manual(cmd, ExitPlain, "cluster-events(1)")
}

// change says in words what a transition was.
func change(t api.Transition) string {
	if t.To == "" {
		return fmt.Sprintf("takes init, term %d", t.Term)
	}
	return fmt.Sprintf("%s -> %s", t.From, t.To)
}

func newEvents(env *Env) *cobra.Command {
	var after uint64
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "events [--after TRANSITION]",
		Short: "follow the transitions of the cluster as they happen",
		Long: `events prints a line for each transition, and whenever this node loses or regains
its lease, until it is interrupted. If the node daemon restarts, events exits with
status 1; pass the last number to --after to continue without a gap.`,
		Example: `  cluster events
  cluster events --after 17 --json | while read -r event; do …; done`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return Watch(cmd.Context(), env, api.MethodClusterWatch, api.WatchParams{After: id.Epoch(after)},
				func(e api.ClusterEvent) error {
					if asJSON {
						return printLine(env.Stdout, e)
					}
					return printEvent(env, e)
				})
		},
	}
	cmd.Flags().Uint64Var(&after, "after", 0, "start after this transition (default: now)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print each as one line of JSON")
	return Manual(cmd, ExitPlain, "cluster-history(1)")
}

func printEvent(env *Env, e api.ClusterEvent) error {
	if e.Missed {
		fmt.Fprintln(env.Stderr, "cluster events: some transitions before the next line are no longer kept")
	}
	var err error
	switch {
	case e.Transition != nil:
		t := e.Transition
		_, err = fmt.Fprintf(env.Stdout, "%s %d node %d %s: %s\n", stamp(t.Time), t.Epoch, t.Node, change(*t),
			orDash(t.Cause))
	case e.Serving != nil && e.Serving.Serving:
		_, err = fmt.Fprintf(env.Stdout, "%s - this node serves\n", stamp(e.Serving.Time))
	case e.Serving != nil:
		_, err = fmt.Fprintf(env.Stdout, "%s - this node is fenced: %s\n", stamp(e.Serving.Time), e.Serving.Cause)
	}
	return err
}

// setTime takes WHEN and MESSAGE of a shutdown.
func setTime(env *Env, params *api.ShutdownParams, args []string) (err error) {
	if len(args) > 0 {
		if params.Action == api.ActionCancel {
			return Usagef("-c does not take a time argument")
		}
		params.Delay, err = shutdownTime(args[0], env.Now())
		params.Message = strings.Join(args[1:], " ")
	}
	return err
}

// shutdownTime reads WHEN.
func shutdownTime(when string, now time.Time) (time.Duration, error) {
	if when == "now" {
		return 0, nil
	}
	if minutes, ok := strings.CutPrefix(when, "+"); ok {
		d, err := time.ParseDuration(minutes + "m")
		if err != nil || strings.Trim(minutes, "0123456789") != "" || d > api.MaxShutdownDelay {
			return 0, Usagef("%q: write +MINUTES, at most +%d", when, api.MaxShutdownDelay/time.Minute)
		}
		return d, nil
	}
	t, err := time.ParseInLocation("15:04", when, now.Location())
	if err != nil {
		return 0, Usagef("%q is not a time: use now, +MINUTES or HH:MM", when)
	}
	at := time.Date(now.Year(), now.Month(), now.Day(), t.Hour(), t.Minute(), 0, 0, now.Location())
	if !at.After(now) {
		at = at.AddDate(0, 0, 1)
	}
	return at.Sub(now), nil
}
