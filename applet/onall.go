package applet

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/invocation"
	"ssi/internal/retry"
)

// fanOptions are the flags of the commands that run on several nodes.
type fanOptions struct {
	noPrefix bool
	jobs     int
	local    bool
	pin      bool
	dir      string
}

func (o *fanOptions) flags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.BoolVar(&o.noPrefix, "no-prefix", false, "do not prefix output lines with the node name")
	f.IntVarP(&o.jobs, "jobs", "j", 32, "run on at most `N` nodes at once")
	f.BoolVarP(&o.local, "localview", "l", false, "the programs see their own node only")
	f.BoolVarP(&o.pin, "pin", "p", false, "the programs stay on their nodes")
	f.StringVarP(&o.dir, "directory", "C", "",
		"run in `DIR` on each node instead of the current directory")
}

const exitFan = "0 the program succeeded on every node\n" +
	"N the highest of the exit statuses, and the last line of stderr says which nodes failed; " +
	"128+S is death by signal S\n255 a node could not be reached or died meanwhile, or no node was selected\n" +
	"2 usage error"

func newOnAll(env *Env) *cobra.Command {
	var opts fanOptions
	cmd := &cobra.Command{
		Use: "onall [OPTION…] COMMAND [ARGUMENT…]",
		Long: `onall runs a program on every node that is UP, at the same time. Each line of
output begins with the name of its node; lines of different nodes mix, but never
within a line. Standard input is empty. The environment, directory and user are
those of onnode. If the program failed anywhere, the last line of standard error
names the nodes where it did, and how.`,
		Example: `  onall uptime
  onall -j1 apt-get -y upgrade      one after the other
  onall --no-prefix cat /etc/machine-id | sort | uniq -c`,
		Args: Args(1, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return fan(cmd.Context(), env, "onall", opts, args, func(s *api.ClusterStatus) ([]api.NodeInfo, error) {
				nodes := upNodes(s)
				if env.LocalView() {
					nodes = slices.DeleteFunc(nodes, func(n api.NodeInfo) bool { return n.Node != s.Self })
				}
				if len(nodes) == 0 {
					return nil, errno.New(errno.Unavailable, "", 0, "no node is UP; see `cluster`")
				}
				return nodes, nil
			})
		},
	}
	opts.flags(cmd)
	return Manual(cmd, exitFan, "onnode(1)", "onclass(1)")
}

func newOnClass(env *Env) *cobra.Command {
	var opts fanOptions
	cmd := &cobra.Command{
		Use: "onclass [OPTION…] CLASS COMMAND [ARGUMENT…]",
		Long: `onclass runs a program on every node that is UP and belongs to a class, at the
same time, as onall does on all. A node's classes are in its configuration
("classes" in /etc/ssi/ssi.toml); cluster -v shows them.`,
		Example: `  onclass web systemctl reload nginx`,
		Args:    Args(2, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return fan(cmd.Context(), env, "onclass", opts, command(args[1:]),
				func(s *api.ClusterStatus) ([]api.NodeInfo, error) {
					return classNodes(s, args[0])
				})
		},
		ValidArgsFunction: completeClasses(env),
	}
	opts.flags(cmd)
	return Manual(cmd, exitFan, "onall(1)", "onnode(1)", "cluster(1)")
}

func upNodes(s *api.ClusterStatus) []api.NodeInfo {
	return slices.DeleteFunc(slices.Clone(s.Nodes), func(n api.NodeInfo) bool {
		return n.State != api.Up || n.Role == api.RoleWitness
	})
}

func classNodes(s *api.ClusterStatus, class string) ([]api.NodeInfo, error) {
	nodes := upNodes(s)
	var classes []string
	for _, n := range nodes {
		classes = append(classes, n.Classes...)
	}
	slices.Sort(classes)
	classes = slices.Compact(classes)
	nodes = slices.DeleteFunc(nodes, func(n api.NodeInfo) bool { return !slices.Contains(n.Classes, class) })
	if len(classes) == 0 {
		return nil, errno.New(errno.NotFound, "", 0,
			"no node that is UP is of class %q; set classes in ssi.toml", class)
	}
	if len(nodes) == 0 {
		return nil, errno.New(errno.NotFound, "", 0, "no node that is UP is of class %q; the classes are: %s", class,
			strings.Join(classes, " "))
	}
	return nodes, nil
}

// statusAfterOutage returns the status once this node serves. It waits only if the node is UP as far as it knows.
func statusAfterOutage(ctx context.Context, env *Env, name string) (*api.ClusterStatus, error) {
	reported := false
	for range retry.Until(ctx, 100*time.Millisecond, time.Second) {
		s, err := Status(ctx, env)
		switch {
		case err != nil || s.Serving:
			return s, err
		case !slices.ContainsFunc(upNodes(s), func(n api.NodeInfo) bool { return n.Node == s.Self }):
			return nil, errno.New(errno.Fenced, "", s.Self, "this node is fenced: %s", s.Cause)
		case !reported:
			reported = true
			fmt.Fprintf(env.Stderr, "%s: waiting, because this node is fenced: %s\n", name, s.Cause)
		}
	}
	return nil, context.Cause(ctx)
}

// fan runs argv on the nodes that choose picks and returns the highest status.
func fan(ctx context.Context, env *Env, name string, opts fanOptions, argv []string,
	choose func(*api.ClusterStatus) ([]api.NodeInfo, error)) error {
	if opts.jobs < 1 {
		return Usagef("-j %d: must be at least 1", opts.jobs)
	}
	if len(argv) == 0 {
		return Usagef("a command is missing")
	}
	dir, err := invocation.AbsoluteDir(opts.dir)
	if err != nil {
		return err
	}
	s, err := statusAfterOutage(ctx, env, name)
	if err != nil {
		return &failed{status: statusNodeLost, err: err}
	}
	nodes, err := choose(s)
	if err != nil {
		return &failed{status: statusNodeLost, err: err}
	}

	streams := newStreams()
	ends := make([]end, len(nodes))
	var g errgroup.Group
	g.SetLimit(opts.jobs)
	for i, n := range nodes {
		g.Go(func() error {
			prefix := n.Name + ": "
			if opts.noPrefix {
				prefix = ""
			}
			who := &writer{s: streams, prefix: prefix}
			out, errs := &lineWriter{by: who, w: env.Stdout}, &lineWriter{by: who, w: env.Stderr}
			req := ExecRequest{Name: name, Node: n.Node, Argv: argv, Pin: opts.pin, Dir: dir, Wait: true,
				Stdout: out, Stderr: errs}
			if opts.local {
				req.Env = append(req.Env, LocalViewEnv+"=1")
			}
			status, err := env.Exec(ctx, req)
			out.flush()
			errs.flush()
			ends[i] = endOn(n, &req, status, err)
			return nil
		})
	}
	_ = g.Wait()
	return reportEnds(env, name, ends)
}

// runOn runs a program on nodes at the same time, for a command that reads what it writes there: out takes that, and
// is closed at its end. What it says on standard error is said here, with the name of its node.
func runOn(ctx context.Context, env *Env, name string, nodes []api.NodeInfo, argv []string,
	out func(i int) io.WriteCloser) []end {
	return runEach(ctx, env, name, nodes, func(i int) (id.Node, []string) { return nodes[i].Node, argv }, out)
}

// runEach is like runOn, but command chooses the program for each node, and where it runs.
func runEach(ctx context.Context, env *Env, name string, nodes []api.NodeInfo,
	command func(i int) (id.Node, []string), out func(i int) io.WriteCloser) []end {
	said, ends := newStreams(), make([]end, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			to := out(i)
			defer func() { _ = to.Close() }()
			errs := &lineWriter{by: &writer{s: said, prefix: n.Name + ": "}, w: env.Stderr}
			req := ExecRequest{Name: name, Stdout: to, Stderr: errs}
			req.Node, req.Argv = command(i)
			status, err := env.Exec(ctx, req)
			errs.flush()
			ends[i] = endOn(n, &req, status, err)
		})
	}
	wg.Wait()
	return ends
}

// end is how the program ended on one node.
type end struct {
	node   string // its name
	status int
	err    error // why it did not run, or how it ended is not known
}

// endOn is the end of a program by what Exec returned.
func endOn(n api.NodeInfo, req *ExecRequest, status int, err error) end {
	if err != nil && status == 0 {
		status = statusNodeLost
	}
	return end{n.Name, status, explain(req, status, err)}
}

// reportEnds says in one line on which nodes the program failed, if it did, and
// returns the highest status.
func reportEnds(env *Env, name string, ends []end) error {
	highest := 0
	var failures []string
	for _, e := range ends {
		highest = max(highest, e.status)
		if e.status != 0 {
			failures = append(failures, e.node+" ("+e.cause()+")")
		}
	}
	if highest == 0 {
		return nil
	}
	fmt.Fprintf(env.Stderr, "%s: failed on %d of %d nodes: %s\n", name, len(failures), len(ends),
		strings.Join(failures, ", "))
	return StatusError(highest)
}

func (e *end) cause() string {
	switch sig := e.status - 128; {
	case e.err != nil:
		return message(e.err)
	case sig > 0 && sig <= sigRTMax:
		return "status " + strconv.Itoa(e.status) + ", signal " + signalName(sig)
	}
	return "status " + strconv.Itoa(e.status)
}
