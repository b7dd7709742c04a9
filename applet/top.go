package applet

import (
	"bufio"
	"context"
	"fmt"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/retry"
)

// topOptions is a command line of top.
type topOptions struct {
	batch      bool
	iterations int
	delay      float64
	sort       string
	user       string
	pids       string
	node       string
	idle       bool
	args       bool
}

const (
	topMinDelay = 200 * time.Millisecond
	topMaxDelay = time.Hour
)

func newTop(env *Env) *cobra.Command {
	var o topOptions
	cmd := &cobra.Command{
		Use: "top",
		Long: `top shows a live view of the processes and load of all nodes.

Keys:
  q ^C          quit                     ^Z            suspend (fg resumes)
  P M T         sort by CPU, memory, time
  N n U         sort by process ID, node, user
  R             reverse the order
  / Esc         filter by text; clear the filters
  u             show only one user       o             show only one node
  i             hide idle processes      c             whole command lines
  k             signal a process         r             renice a process
  d             change the delay         space         refresh now
  up down PgUp PgDn Home End             select a process

A node that does not answer is marked. %CPU is relative to one CPU.`,
		Example: `  ssi top
  ssi top --node 2 -o mem
  ssi top -b -n 1 | head -20`,
		RunE: func(cmd *cobra.Command, _ []string) error { return runTop(cmd.Context(), env, &o) },
	}
	f := cmd.Flags()
	f.BoolVarP(&o.batch, "batch", "b", false, "print whole lists without a terminal, for scripts")
	f.IntVarP(&o.iterations, "iterations", "n", 0, "exit after `N` updates; 0 means no limit")
	f.Float64VarP(&o.delay, "delay", "d", 3, "`SECONDS` between updates, at least 0.2")
	f.StringVarP(&o.sort, "sort", "o", "cpu", "sort by `FIELD`: "+strings.Join(topSorts(), ", ")+"; -FIELD reverses")
	f.StringVarP(&o.user, "user", "u", "", "only processes of `USER`")
	f.StringVarP(&o.pids, "pid", "p", "", "only the process IDs in `LIST`")
	f.StringVar(&o.node, "node", "", "only this `NODE`, by number or name")
	f.BoolVarP(&o.idle, "hide-idle", "i", false, "hide processes that used no CPU")
	f.BoolVarP(&o.args, "command", "c", false, "show whole command lines")
	return Manual(cmd, ExitPlain, "ps(1)", "kill(1)", "loads(1)")
}

func runTop(ctx context.Context, env *Env, o *topOptions) error {
	t := &top{env: env, model: newTopModel(), left: o.iterations}
	m := t.model
	m.reverse = strings.HasPrefix(o.sort, "-")
	m.sort = strings.TrimLeft(strings.ToLower(o.sort), "-+%")
	m.user, m.idle, m.args = o.user, o.idle, o.args
	if !slices.Contains(topSorts(), m.sort) {
		return Usagef("cannot sort by %q; use one of %s", o.sort, strings.Join(topSorts(), ", "))
	}
	t.delay = time.Duration(o.delay * float64(time.Second))
	if !(o.delay >= topMinDelay.Seconds() && o.delay <= topMaxDelay.Seconds()) {
		return Usagef("-d %v: the delay must be %v to %v seconds",
			o.delay, topMinDelay.Seconds(), topMaxDelay.Seconds())
	}
	if o.iterations < 0 {
		return Usagef("-n %d: must be 1 or more, or 0 for no limit", o.iterations)
	}
	if o.pids != "" {
		pids, err := parsePIDs(o.pids)
		if err != nil {
			return Usagef("-p: %v", err)
		}
		t.req.PIDs = pids
	}
	node, err := optionalNode(ctx, env, o.node)
	if err != nil {
		return err
	}
	t.req.Node, t.req.Local = node, env.LocalView()
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT)
	defer stop()
	if o.batch {
		return t.runBatch(ctx)
	}
	return t.runLive(ctx)
}

// top is one run of the command.
type top struct {
	env   *Env
	model *topModel
	req   api.ListProcesses
	delay time.Duration
	left  int // lists still to make; 0: any number

	screen *topScreen
	prompt *topPrompt
	quit   bool
}

// runBatch prints lists one below the other, until a signal ends ctx.
func (t *top) runBatch(ctx context.Context) error {
	for n := 1; ; n++ {
		l, err := listProcesses(ctx, t.env, t.req)
		if err != nil {
			if ctx.Err() != nil {
				err = nil
			}
			return err
		}
		t.model.update(l, t.env.Now())
		if err := t.printBatch(n > 1); err != nil || n == t.left || retry.Pause(ctx, t.delay) != nil {
			return err
		}
	}
}

type topResult struct {
	list *listing
	err  error
	note string // outcome of an action
}

func (t *top) list(ctx context.Context) topResult {
	l, err := listProcesses(ctx, t.env, t.req)
	return topResult{list: l, err: err}
}

func (t *top) printBatch(again bool) error {
	out := bufio.NewWriter(t.env.Stdout)
	if again {
		fmt.Fprintln(out)
	}
	for _, l := range t.model.head(len(t.model.list.Loads)) {
		fmt.Fprintln(out, strings.TrimRight(l.text, " "))
	}
	fmt.Fprintf(out, "\n%s\n", topHeader)
	for _, p := range t.model.rows {
		fmt.Fprintln(out, t.model.row(p))
	}
	return out.Flush()
}
