package applet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"ssi/drain"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// stateTimeout is how long a node may take to learn of its new state.
const stateTimeout = 10 * time.Second

// drainReport is the output of drain and undrain with --json.
type drainReport struct {
	Node  id.Node      `json:"node"`
	Moves []drain.Move `json:"moves"`
	drain.Result
	Error string `json:"error,omitempty"` // why the command has failed
}

// drainRun is one run of a command that drains or refills a node.
type drainRun struct {
	env           *Env
	out           io.Writer // for progress
	dryRun, force bool
	watched       bool // see drain.Drainer
	report        drainReport
}

func newDrain(env *Env) *cobra.Command {
	r := &drainRun{env: env}
	var cause string
	cmd := &cobra.Command{
		Use: "drain [-n] [--force] NODE",
		Long: `drain moves all jobs off a node, so that it can be rebooted or switched off. The
node takes no new work, even after a reboot, until ssi undrain. Its services restart
on other nodes.

A job is a set of processes that are related, or that share pipes, sockets or memory.
It migrates as a whole, keeps its PIDs, and no longer depends on the node. Commands of
other nodes return there.

drain names everything that would still be lost with the node, and then fails. With
--force, it migrates those processes anyway if it can, and succeeds. Requires root.

Ctrl-C stops the drain, but first lets the jobs that may use a server at 127.0.0.1
follow it, if that has begun to move.`,
		Example: `  ssi drain -n 3     what would happen
  ssi drain 3 && clusternode_shutdown -r -N 3
  ssi undrain 3`,
		Args: Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return r.run(cmd, args[0], func(ctx context.Context, n id.Node) error {
				return r.shutAndDrain(ctx, n, cause)
			})
		},
		ValidArgsFunction: completeNodes(env, false),
	}
	cmd.Flags().BoolVarP(&r.dryRun, "dry-run", "n", false, "only report what would move and what would be lost")
	cmd.Flags().BoolVarP(&r.force, "force", "f", false, "succeed even if something would be lost")
	cmd.Flags().StringVar(&cause, "cause", "ssi drain", "reason to record in the cluster history")
	cmd.Flags().Bool("json", false, "print JSON")
	return Manual(cmd, "0 nothing would be lost with the node, or --force was given\n1 something would\n2 usage error",
		"ssi-undrain(1)", "migrate(1)", "clusternode_shutdown(1)")
}

func newUndrain(env *Env) *cobra.Command {
	r := &drainRun{env: env}
	cmd := &cobra.Command{
		Use: "undrain [-n] NODE",
		Long: `undrain lets a drained node take work again, and brings back the jobs that began
there. A job that cannot return is named, and keeps running where it is. A server
returns with the jobs that may use it at 127.0.0.1 or not at all, even after Ctrl-C.
The node must be running. Requires root.`,
		Example: `  ssi undrain 3`,
		Args:    Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return r.run(cmd, args[0], r.undrain)
		},
		ValidArgsFunction: completeNodes(env, false),
	}
	cmd.Flags().BoolVarP(&r.dryRun, "dry-run", "n", false, "only list the jobs that would return")
	cmd.Flags().Bool("json", false, "print JSON")
	return Manual(cmd, ExitPlain, "ssi-drain(1)")
}

// run calls do for the node that arg names, and prints the report.
func (r *drainRun) run(cmd *cobra.Command, arg string, do func(context.Context, id.Node) error) (err error) {
	if r.report.Node, err = nodeArg(cmd.Context(), r.env, arg); err != nil {
		return err
	}
	r.out, r.report.Moves = r.env.Stdout, []drain.Move{}
	if asJSON, _ := cmd.Flags().GetBool("json"); asJSON {
		r.out = io.Discard
	}
	if err = r.interruptibly(cmd.Context(), func(ctx context.Context) error {
		s, err := Status(ctx, r.env)
		if err != nil {
			return err
		} else if err := checkRunning(s, r.report.Node); err != nil {
			return err
		}
		return do(ctx, r.report.Node)
	}); err != nil {
		r.report.Error = err.Error()
	}
	return errors.Join(err, output(cmd, r.env, r.report, func(io.Writer) {}))
}

// notifyInterrupt returns a context that ends at the signals which would end the command. Until stop is called,
// further signals have no effect, because timeout(1) sends two.
func notifyInterrupt(ctx context.Context) (_ context.Context, stop func()) {
	signal.Ignore(unix.SIGPIPE) // Ctrl-C also ends the reader of the output
	signals := []os.Signal{unix.SIGINT, unix.SIGTERM}
	if !signal.Ignored(unix.SIGHUP) { // nohup
		signals = append(signals, unix.SIGHUP)
	}
	return signal.NotifyContext(ctx, signals...)
}

// interruptibly calls do with a context that a signal ends. See drain.Drainer.Lifetime for what then continues.
func (r *drainRun) interruptibly(ctx context.Context, do func(context.Context) error) error {
	signalled, stop := notifyInterrupt(ctx)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	interrupted := errors.New("the command was interrupted")
	defer context.AfterFunc(signalled, func() {
		if !r.dryRun {
			fmt.Fprintln(r.env.Stderr, "Stopping. If a server has begun to move, its clients follow it first.")
		}
		cancel(interrupted)
	})()
	err := do(ctx)
	if err != nil && ctx.Err() != nil && !errors.Is(err, drain.ErrSeparated) {
		return interrupted
	}
	return err
}

func (r *drainRun) drainer() *drain.Drainer {
	return &drain.Drainer{Caller: id.PID(os.Getpid()), DryRun: r.dryRun, Force: r.force, Watched: r.watched,
		Lifetime: context.Background(),
		Moved: func(m drain.Move) {
			r.report.Moves = append(r.report.Moves, m)
			fmt.Fprintln(r.out, m.Describe(r.dryRun))
		},
		Call: func(ctx context.Context, method string, params, reply any) error {
			c, err := r.env.Dial(ctx)
			if err != nil {
				return err
			}
			defer func() { _ = c.Close() }()
			if m, is := params.(api.MigrateFrom); is {
				defer meanwhile(r.env, fmt.Sprintf("job %d is migrating to node %d", m.PID, m.To))()
			}
			return c.Call(ctx, method, params, reply)
		}}
}

// shutAndDrain is the command drain. After a failure or an interrupt, it says if the node still refuses work.
func (r *drainRun) shutAndDrain(ctx context.Context, n id.Node, cause string) error {
	shut := false
	err := r.drain(ctx, n, func(ctx context.Context) error {
		shut = true // a request that fails may still take effect
		return setState(ctx, r.env, api.SetStateParams{Node: n, State: api.Shutdown, Cause: cause})
	})
	if err == nil || !shut {
		return err
	}
	if s, unknown := Status(context.WithoutCancel(ctx), r.env); unknown == nil {
		if info, _ := s.Find(n); info.State != api.Up {
			fmt.Fprintf(r.out, "Node %d takes no work until `ssi undrain %[1]d`.\n", n)
		}
	}
	return err
}

// drain migrates the jobs of a node, and fails if something would be lost. For shut, see drain.Drainer.Start.
func (r *drainRun) drain(ctx context.Context, n id.Node, shut func(context.Context) error) error {
	result, err := r.drainer().Start(ctx, n, shut)
	if errno.Is(err, errno.NotFound) && !r.dryRun { // the node runs an earlier release
		told := *r.env
		told.Stdout = r.out
		stay, err := drainGroups(ctx, &told, n)
		if err == nil && stay > 0 && !r.force {
			return fmt.Errorf("%d process groups would be lost with node %d; end them, or use --force", stay, n)
		}
		return err
	} else if err != nil {
		return err
	}
	r.report.Result = *result
	for _, line := range result.Describe(n) {
		fmt.Fprintln(r.out, line)
	}
	switch {
	case !result.Empty() && !r.force:
		return fmt.Errorf("work would be lost with node %d; end it, or use --force", n)
	case result.Empty() && r.dryRun:
		fmt.Fprintf(r.out, "Node %d could be drained.\n", n)
	case result.Empty():
		fmt.Fprintf(r.out, "Node %d is drained.\n", n)
	}
	return nil
}

func (r *drainRun) undrain(ctx context.Context, n id.Node) (err error) {
	if !r.dryRun {
		if err := setState(ctx, r.env, api.SetStateParams{Node: n, State: api.Up, Cause: "ssi undrain"}); err != nil {
			return err
		}
	}
	r.report.Jobs, err = r.drainer().Refill(ctx, n)
	if ctx.Err() != nil { // that is the reason of most
		r.report.Jobs = nil
		if !r.dryRun {
			fmt.Fprintf(r.out, "Node %d takes work again. `ssi undrain %[1]d` brings back any remaining jobs.\n", n)
		}
		return cmp.Or(err, context.Cause(ctx))
	}
	for _, left := range r.report.Jobs {
		fmt.Fprintf(r.out, "%s cannot return: %s\n", drain.Name(left.Job), left.Reason)
	}
	if err == nil && !r.dryRun {
		fmt.Fprintf(r.out, "Node %d takes work again.\n", n)
	}
	return err
}

// setState changes the state of a node, and waits until this node shows it.
func setState(ctx context.Context, env *Env, p api.SetStateParams) error {
	if _, err := Call[api.SetStateReply](ctx, env, api.MethodClusterSetState, p); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		s, err := Status(ctx, env)
		if err != nil {
			return err
		} else if info, _ := s.Find(p.Node); info.State == p.State {
			return nil
		}
	}
	return fmt.Errorf("node %d is not %s; see `cluster`", p.Node, p.State)
}

// drainBeforeShutdown is the --drain of clusternode_shutdown. The node's state does not outlast a reboot or a failure.
func drainBeforeShutdown(ctx context.Context, env *Env, n id.Node, force bool) error {
	s, err := Status(ctx, env)
	if err != nil {
		return err
	}
	if n == 0 {
		n = s.Self
	}
	r := &drainRun{env: env, out: env.Stdout, force: force}
	info, _ := s.Find(n)
	// An earlier release hides the processes of a node that is SHUTDOWN.
	err = r.drainer().Call(ctx, api.MethodSurvey, api.SurveyParams{Node: n}, &api.Survey{})
	if errno.Is(err, errno.NotFound) || info.State != api.Up {
		return r.interruptibly(ctx, func(ctx context.Context) error {
			return r.drain(ctx, n, func(context.Context) error { return nil })
		})
	}
	state := api.SetStateParams{Node: n, State: api.Shutdown, Cause: "clusternode_shutdown --drain", UntilReboot: true}
	shut := false
	err = r.interruptibly(ctx, func(ctx context.Context) error {
		return r.drain(ctx, n, func(ctx context.Context) error {
			shut = true
			return setState(ctx, env, state)
		})
	})
	if err != nil && shut {
		state.State, state.Cause = api.Up, "the drain has failed"
		return errors.Join(err, setState(ctx, env, state))
	}
	return err
}
