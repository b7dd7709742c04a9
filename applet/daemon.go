package applet

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
	"ssi/internal/human"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

// CallTimeout is how long a command waits for the answer of its node daemon.
// It is longer than any deadline the daemon sets itself, so that the daemon's
// reason arrives.
const CallTimeout = 30 * time.Second

// Call asks the node daemon of this machine one thing; and the next daemon, if that one ends and it changes nothing.
func Call[R any](ctx context.Context, env *Env, method string, params any) (R, error) {
	result, err := callOnce[R](ctx, env, method, params)
	if errors.Is(err, api.ErrEnded) && slices.Contains([]string{api.MethodClusterStatus, api.MethodClusterHistory,
		api.MethodRegistryGet, api.MethodRegistryList, api.ProcessLoads, api.ProcessWhere, api.MethodCFSStatus,
		api.MethodPortList, api.MethodMachineList, api.MethodFacts}, method) {
		return callOnce[R](ctx, env, method, params)
	}
	return result, err
}

func callOnce[R any](ctx context.Context, env *Env, method string, params any) (R, error) {
	var result R
	c, err := env.Dial(ctx) // not timed, because the path lookup may wait for a shared root
	if err != nil {
		return result, err
	}
	ctx, cancel := retry.WithRunningTimeout(ctx, CallTimeout,
		fmt.Errorf("the ssi daemon of this machine gave no answer within %v", CallTimeout))
	defer cancel()
	err = c.Call(ctx, method, params, &result)
	if cerr := c.Close(); err == nil {
		err = cerr
	}
	return result, err
}

// Watch calls f with each message of a stream until the stream or ctx ends, or
// f fails.
func Watch[R any](ctx context.Context, env *Env, method string, params any, f func(R) error) error {
	c, err := env.Dial(ctx)
	if err != nil {
		return err
	}
	err = c.Stream(ctx, method, params, func(raw json.RawMessage) error {
		var r R
		if err := json.Unmarshal(raw, &r); err != nil {
			return fmt.Errorf("%s: %w", method, err)
		}
		return f(r)
	})
	if cerr := c.Close(); err == nil {
		err = cerr
	}
	return err
}

// Status asks for the cluster as this node sees it; the answer comes at once.
func Status(ctx context.Context, env *Env) (*api.ClusterStatus, error) {
	return status(ctx, env, api.StatusParams{})
}

// MeasuredStatus is Status with the loads and clocks of the nodes, which have to
// be asked.
func MeasuredStatus(ctx context.Context, env *Env) (*api.ClusterStatus, error) {
	return status(ctx, env, api.StatusParams{Measure: true})
}

func status(ctx context.Context, env *Env, params api.StatusParams) (*api.ClusterStatus, error) {
	s, err := Call[api.ClusterStatus](ctx, env, api.MethodClusterStatus, params)
	if err != nil {
		return nil, err
	}
	return &s, nil
}

// PrintJSON prints v for programs.
func PrintJSON(w io.Writer, v any) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

// output prints v as JSON if --json was given, else what text writes, with the columns
// aligned that tabs end there.
func output(cmd *cobra.Command, env *Env, v any, text func(w io.Writer)) error {
	if asJSON, _ := cmd.Flags().GetBool("json"); asJSON { // an error: it has no such option
		return PrintJSON(env.Stdout, v)
	}
	var b bytes.Buffer
	tw := newTable(&b)
	text(tw)
	_ = tw.Flush() // into memory
	_, err := env.Stdout.Write(b.Bytes())
	return err
}

// answer calls the daemon and prints what it says as output does.
func answer[T any](cmd *cobra.Command, env *Env, method string, params any, text func(w io.Writer, res T)) error {
	res, err := Call[T](cmd.Context(), env, method, params)
	if err != nil {
		return err
	}
	return output(cmd, env, res, func(w io.Writer) { text(w, res) })
}

// newTable aligns columns; the caller flushes it.
func newTable(w io.Writer) *tabwriter.Writer {
	return tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
}

// nodeArg reads an argument that names a node: a number, or a name, which costs
// a question to the daemon.
func nodeArg(ctx context.Context, env *Env, arg string) (id.Node, error) {
	if arg != "" && strings.Trim(arg, "0123456789") == "" {
		n, err := id.ParseNode(arg)
		if err != nil {
			return 0, Usagef("%v", err)
		}
		return n, nil
	}
	s, err := Status(ctx, env)
	if err != nil {
		return 0, err
	}
	var names []string
	var found []id.Node
	for _, node := range s.Nodes {
		if strings.EqualFold(node.Name, arg) {
			found = append(found, node.Node)
		}
		names = append(names, node.Name)
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1: // a leader of an older version let them join
		return 0, errno.New(errno.Exists, "", 0, "nodes %v are all named %q: give a number", found, arg)
	}
	if i := slices.Index(names, config.NameLabel(arg)); i >= 0 { // it booted an older version from the network
		return s.Nodes[i].Node, nil
	}
	return 0, errno.New(errno.NotFound, "", 0, "no node is named %q; the nodes are: %s", arg, strings.Join(names, " "))
}

// age prints a duration in at most two units: 3s, 2m05s, 4h07m, 12d03h.
func age(d time.Duration) string { return human.Age(d) }

// stamp prints a moment; the same form everywhere, sortable.
func stamp(t time.Time) string { return t.Local().Format("2006-01-02 15:04:05") }

// iodEnv is env for calls of the role iod.
func iodEnv(env *Env) *Env {
	other := *env
	if env.Getenv(api.SocketEnv) == "" {
		other.Dial = func(ctx context.Context) (*api.Client, error) { return api.DialPath(ctx, keeper.IODSocket) }
	}
	return &other
}
