package applet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/pty"
	"ssi/internal/retry"
)

func newMigrate(env *Env) *cobra.Command {
	var dryRun, groups bool
	var memory string
	cmd := &cobra.Command{
		Use: "migrate [-g] NODE|best PID…",
		Long: `migrate moves running processes to a node. They keep their PID, memory, threads,
open files, connections and terminal, and parents wait for their children as
before. What cannot move is refused with the reason, and goes on where it is.

With -g the numbers are those of process groups. None of a group moves unless all
could; then they move one after the other.

Little memory is sent while the process stands still (full), and more than that
before it stops (pre). Where that cannot be done, or it writes faster than the
network carries, it goes on at once and its pages follow (post). Until migrate
returns it then needs both nodes. --memory chooses one of these.

The owner of a process and root may move it, unless it is pinned: it ignores
SIGMIGRATE, which is SIGSTKFLT.`,
		Example: `  migrate 2 $!
  migrate -g 3 $(jobs -p %1)
  migrate --dry-run best 33102 33107`,
		Args: Args(2, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			pids, err := parsePIDs(strings.Join(args[1:], ","))
			if err != nil {
				return Usagef("%v", err)
			}
			if !slices.Contains([]string{"", api.MemoryFull, api.MemoryPre, api.MemoryPost}, memory) {
				return Usagef("--memory is full, pre or post, not %q", memory)
			}
			move := migrateOne
			if groups {
				move = migrateGroup
			}
			moves, failures := []api.Migration{}, []string(nil)
			for _, pid := range pids {
				req := api.MigrateProcess{PID: pid, DryRun: dryRun, Memory: memory}
				if req.To, err = runNode(cmd.Context(), env, args[0]); err == nil {
					var made []api.Migration
					made, err = move(cmd.Context(), env, req)
					moves = append(moves, made...)
				}
				if _, wrong := errors.AsType[*UsageError](err); wrong {
					return err
				} else if err != nil {
					failures = append(failures, err.Error())
				}
			}
			return cmp.Or(output(cmd, env, moves, func(w io.Writer) { printMoves(w, moves, dryRun) }),
				complain(env, "migrate", failures))
		},
	}
	cmd.Flags().BoolVarP(&groups, "group", "g", false, "move process groups")
	cmd.Flags().BoolVarP(&dryRun, "dry-run", "n", false,
		"say whether they could move and what would be sent; move nothing")
	cmd.Flags().StringVar(&memory, "memory", "", "send memory `full|pre|post`, whatever its size and the network")
	cmd.Flags().Bool("json", false, "print JSON")
	return Manual(cmd, "0 all have moved, or could\n1 at least one has not; stderr says which and why\n"+
		"2 the command line makes no sense",
		"onnode(1)", "where_pid(1)", "ssi-checkpoint(1)")
}

func migrateOne(ctx context.Context, env *Env, req api.MigrateProcess) ([]api.Migration, error) {
	m, err := migrate(ctx, env, req)
	if err != nil {
		return nil, err
	}
	return []api.Migration{m}, nil
}

// migrateGroup moves the process group that req.PID names.
func migrateGroup(ctx context.Context, env *Env, req api.MigrateProcess) ([]api.Migration, error) {
	l, err := listProcesses(ctx, env, api.ListProcesses{})
	if err != nil {
		return nil, err
	}
	members := slices.DeleteFunc(l.Processes, func(p api.Process) bool { return p.PGID != req.PID || !movable(p) })
	if len(members) == 0 {
		return nil, fmt.Errorf("there is no process group %d", req.PID)
	}
	return migrateAll(ctx, env, members, req)
}

// movable reports whether a process is worth a try.
func movable(p api.Process) bool {
	return p.PID.Home() != 0 && p.State != "Z" && int(p.PID) != os.Getpid()
}

// migrateAll moves processes that belong together, if each could. Children go first: a parent can follow them. Those
// that end meanwhile are passed over.
func migrateAll(ctx context.Context, env *Env, all []api.Process, req api.MigrateProcess) ([]api.Migration, error) {
	parents := map[id.PID]id.PID{}
	for _, p := range all {
		parents[p.PID] = p.PPID
	}
	depth := func(pid id.PID) (n int) {
		for ; pid != 0 && n <= len(parents); n++ {
			pid = parents[pid]
		}
		return n
	}
	// What a guest has started on its node cannot leave that, and has to end before the guest can.
	guests := slices.DeleteFunc(slices.Clone(all), func(p api.Process) bool { return p.PID.Home() == p.Node })
	all = slices.DeleteFunc(all, func(p api.Process) bool {
		for pid, n := p.PPID, depth(p.PID); n > 0 && p.PID.Home() == p.Node; pid, n = parents[pid], n-1 {
			if slices.ContainsFunc(guests, func(g api.Process) bool { return g.PID == pid && g.Node == p.Node }) {
				return true
			}
		}
		return false
	})
	slices.SortStableFunc(all, func(a, b api.Process) int { return depth(b.PID) - depth(a.PID) })
	for dryRun := true; ; dryRun = false {
		var moves []api.Migration
		for _, p := range all {
			m, err := migrate(ctx, env, api.MigrateProcess{PID: p.PID, To: req.To, DryRun: dryRun, Memory: req.Memory})
			switch {
			case err == nil:
				moves = append(moves, m)
			case hasEnded(ctx, env, p.PID):
			case dryRun:
				return nil, err
			default:
				return moves, err
			}
		}
		if dryRun == req.DryRun {
			return moves, nil
		}
	}
}

func hasEnded(ctx context.Context, env *Env, pid id.PID) bool {
	l, err := listProcesses(ctx, env, api.ListProcesses{PIDs: []id.PID{pid}})
	return err == nil && len(l.Errors) == 0 && !slices.ContainsFunc(l.Processes, movable)
}

// migrate has the node that runs a process move it.
func migrate(ctx context.Context, env *Env, req api.MigrateProcess) (m api.Migration, err error) {
	place, err := Call[api.ProcessPlace](ctx, env, api.ProcessWhere, api.WhereProcess{PID: req.PID})
	if err != nil {
		return m, err
	}
	status, err := Status(ctx, env)
	if err != nil {
		return m, err
	}
	defer meanwhile(env, fmt.Sprintf("process %d is on its way to node %d", req.PID, req.To))()
	if place.Node != status.Self {
		return migrateFrom(ctx, env, place.Node, req)
	}
	c, err := env.Dial(ctx)
	if err != nil {
		return m, err
	}
	defer func() { _ = c.Close() }()
	// as long as its memory takes: the daemon ends a move that stands still
	err = c.Call(ctx, api.ProcessMigrate, req, &m)
	return m, err
}

// migrateFrom runs this command on another node, whose kernel says who asks.
func migrateFrom(ctx context.Context, env *Env, n id.Node, req api.MigrateProcess) (api.Migration, error) {
	var out, why bytes.Buffer
	argv := []string{"migrate", "--json", fmt.Sprint("--dry-run=", req.DryRun), req.To.String(), fmt.Sprint(req.PID)}
	if req.Memory != "" { // an older one knows no such flag
		argv = append(argv, "--memory="+req.Memory)
	}
	exe, err := os.Executable()
	if err == nil {
		_, err = env.Exec(ctx, ExecRequest{Name: "migrate", Node: n, Path: exe, Dir: "/", Stdout: &out, Stderr: &why,
			Argv: argv})
	}
	if err != nil {
		return api.Migration{}, err
	}
	var moves []api.Migration
	if json.Unmarshal(out.Bytes(), &moves) != nil || len(moves) != 1 {
		return api.Migration{}, errors.New(strings.TrimPrefix(strings.TrimSpace(why.String()), "migrate: "))
	}
	return moves[0], nil
}

func printMoves(w io.Writer, moves []api.Migration, dryRun bool) {
	for _, m := range moves {
		size := fmt.Sprintf("%.1f MiB", float64(m.Bytes)/(1<<20)) + map[string]string{api.MemoryPre: " by pre-copy",
			api.MemoryPost: " by post-copy", api.MemoryBoth: " by pre-copy and post-copy"}[m.Memory]
		switch {
		case m.From == m.To:
			fmt.Fprintf(w, "%d runs on node %d already.\n", m.PID, m.To)
		case dryRun:
			fmt.Fprintf(w, "%d could move to node %d, with %s.\n", m.PID, m.To, size)
		default:
			fmt.Fprintf(w, "%d has moved to node %d, with %s; it stood still for %.1f ms.\n", m.PID, m.To, size,
				float64(m.Frozen)/1000)
		}
	}
}

// meanwhile tells who sits at a terminal every two seconds what is going on, until the result is called.
func meanwhile(env *Env, what string) (done func()) {
	if f, ok := env.Stderr.(*os.File); !ok || !pty.IsTerminal(f) {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		end := ""
		for began := time.Now(); retry.Pause(ctx, 2*time.Second) == nil; end = "\n" {
			fmt.Fprintf(env.Stderr, "\r%s: %v ", what, time.Since(began).Round(time.Second))
		}
		fmt.Fprint(env.Stderr, end)
	})
	return func() { cancel(); wg.Wait() }
}
