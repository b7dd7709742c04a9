package applet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// processEntries is the commands about processes.
func processEntries() []Entry {
	return []Entry{
		{Name: "ps", Short: "list the processes of all nodes", Group: GroupProcess, New: newPS, Stock: true},
		{Name: "top", Short: "watch the processes and loads of all nodes", Group: GroupProcess,
			New: newTop, Stock: true},
		{Name: "kill", Short: "signal processes on any node", Group: GroupProcess, New: newKill, Stock: true},
		{Name: "where_pid", Short: "print the node that runs a process", Group: GroupProcess, New: newWherePID},
		{Name: "migrate", Short: "move running processes to a node", Group: GroupProcess, New: newMigrate},
		{Name: "checkpoint", Short: "save a running job to a file", Group: GroupProcess, New: newCheckpoint,
			NoLink: true},
		{Name: "restart", Short: "resume a job from a checkpoint", Group: GroupProcess, New: newRestart,
			NoLink: true},
		{Name: "loads", Short: "print the loads of the nodes", Group: GroupProcess, New: newLoads},
		{Name: "loadlevel", Short: "turn load levelling on or off", Group: GroupProcess, New: newLoadLevel},
		{Name: "balance", Short: "explain what load levelling would move", Group: GroupProcess, New: newBalance,
			NoLink: true},
	}
}

// listing is the processes of the nodes that were asked.
type listing struct {
	Processes []api.Process `json:"processes"`
	Loads     []api.Load    `json:"loads,omitempty"`
	Errors    []string      `json:"errors,omitempty"` // a line for each node that did not answer
}

// listProcesses asks for processes and puts them in the order of node and PID.
func listProcesses(ctx context.Context, env *Env, req api.ListProcesses) (*listing, error) {
	ctx, cancel := retry.WithRunningTimeout(ctx, api.MaxNodeTimeout*time.Millisecond+CallTimeout,
		fmt.Errorf("the ssi daemon of this machine did not finish the list"))
	defer cancel()
	l := &listing{Processes: []api.Process{}}
	take := func(b api.ProcessBatch) error {
		l.Processes = append(l.Processes, b.Processes...)
		if b.Load != nil {
			l.Loads = append(l.Loads, *b.Load)
		}
		if b.Error != "" {
			l.Errors = append(l.Errors, b.Error)
		}
		return nil
	}
	err := Watch(ctx, env, api.ProcessList, req, take)
	if errors.Is(err, api.ErrEnded) {
		l = &listing{Processes: l.Processes[:0]}
		err = Watch(ctx, env, api.ProcessList, req, take)
	}
	if err != nil {
		return nil, err
	}
	slices.SortFunc(l.Processes, func(a, b api.Process) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.PID, b.PID))
	})
	slices.SortFunc(l.Loads, func(a, b api.Load) int { return cmp.Compare(a.Node, b.Node) })
	slices.Sort(l.Errors)
	return l, nil
}

// complain prints what did not work, a line each; any makes the exit status 1.
func complain(env *Env, command string, lines []string) error {
	for _, line := range lines {
		fmt.Fprintf(env.Stderr, "%s: %s\n", command, line)
	}
	if len(lines) > 0 {
		return StatusError(StatusFailure)
	}
	return nil
}

// optionalNode reads the value of a --node option; "" is no node.
func optionalNode(ctx context.Context, env *Env, arg string) (id.Node, error) {
	if arg == "" {
		return 0, nil
	}
	return nodeArg(ctx, env, arg)
}

// splitList splits a list argument of ps or kill at commas and blanks.
func splitList(s string) []string {
	return strings.FieldsFunc(s, func(r rune) bool { return r == ',' || r == ' ' || r == '\t' })
}

// parseMillis reads a --timeout: a duration such as 500ms or 3s.
func parseMillis(s string) (int, error) {
	d, err := time.ParseDuration(s)
	if err != nil || d < time.Millisecond || d > api.MaxNodeTimeout*time.Millisecond {
		return 0, Usagef("--timeout %q is not a duration of 1ms to %v", s, api.MaxNodeTimeout*time.Millisecond)
	}
	return int(d / time.Millisecond), nil
}
