package applet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/pty"
	"ssi/internal/retry"
)

// locateTries limits the queries for the processes to migrate. At the start and end of an outage, this node serves
// while others are unreachable.
const locateTries = 20

func newMigrate(env *Env) *cobra.Command {
	var dryRun, groups, together, job bool
	var memory, from string
	cmd := &cobra.Command{
		Use: "migrate [-g|-t|-j] NODE|best PID…",
		Long: `migrate moves running processes to a node. They keep their PID, memory, threads,
open files, connections and terminal, and parents can still wait for their
children. A refused migration prints the reason and leaves the process running.

With -t, the processes migrate together or not at all, and keep their shared
pipes, sockets, file offsets and memory. With -g, the numbers are process groups,
and each group migrates in that way.

With -j, they migrate together with all their descendants as a job, which the target
adopts: nothing stays behind that the job needs, so it survives this node. A process
that is adopted already always migrates as a job.

A small amount of memory is copied while the process is frozen (full); a larger
amount is copied beforehand (pre). If that is not possible, or the process writes
faster than the network can copy, it resumes immediately and its pages follow
(post). It then depends on both nodes until migrate returns. --memory selects the
method.

Root and the owner of a process may migrate it, unless the process has pinned
itself by ignoring SIGMIGRATE (SIGSTKFLT).`,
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
				return Usagef("--memory must be full, pre or post, not %q", memory)
			}
			move, with := migrateOne, []id.PID(nil)
			if groups {
				only := id.Node(0)
				if from != "" {
					if only, err = nodeArg(cmd.Context(), env, from); err != nil {
						return err
					}
				}
				move = func(ctx context.Context, env *Env, req api.MigrateProcess) ([]api.Migration, error) {
					return migrateGroup(ctx, env, req, only)
				}
			} else if from != "" {
				return Usagef("--from requires --group")
			} else if together || job {
				move, pids, with = migrateTogether, pids[:1], pids[1:]
			}
			moves, failures := []api.Migration{}, []string(nil)
			for _, pid := range pids {
				req := api.MigrateProcess{PID: pid, With: with, DryRun: dryRun, Memory: memory, Wait: true, Job: job}
				made, err := migrateThroughOutages(cmd.Context(), env, args[0], req, move)
				moves = append(moves, made...)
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
	cmd.Flags().BoolVarP(&together, "together", "t", false, "move the processes together")
	cmd.Flags().StringVar(&from, "from", "", "with --group: move only the members that run on `NODE`")
	cmd.Flags().BoolVarP(&job, "job", "j", false, "move the processes and their descendants for good")
	exclusive(cmd, "group", "together", "job")
	cmd.Flags().BoolVarP(&dryRun, "dry-run", "n", false,
		"only report whether the processes can move and what would be sent")
	cmd.Flags().StringVar(&memory, "memory", "", "force the memory copy method: `full|pre|post`")
	cmd.Flags().Bool("json", false, "print JSON")
	return Manual(cmd, "0 all have moved, or could\n1 at least one has not; stderr says which and why\n2 usage error",
		"onnode(1)", "where_pid(1)", "ssi-checkpoint(1)")
}

// migrateFunc migrates the processes that a request selects.
type migrateFunc func(context.Context, *Env, api.MigrateProcess) ([]api.Migration, error)

// migrateThroughOutages calls move once this node serves, and again if it fails while the node is fenced.
func migrateThroughOutages(ctx context.Context, env *Env, target string, req api.MigrateProcess,
	move migrateFunc) (moves []api.Migration, err error) {
	if target == best { // a fenced node would choose itself
		if _, err := statusAfterOutage(ctx, env, "migrate"); err != nil {
			return nil, err
		}
	}
	if req.To, err = runNode(ctx, env, target); err != nil {
		return nil, err
	}
	for {
		if _, err := statusAfterOutage(ctx, env, "migrate"); err != nil {
			return moves, err
		}
		if moves, err = move(ctx, env, req); err == nil {
			return moves, nil
		} else if s, failed := Status(ctx, env); failed != nil || s.Serving {
			return moves, err
		}
	}
}

// listMembers returns the movable processes that belong together, by node. It fails if it finds fewer than the given
// number while a node does not answer.
func listMembers(ctx context.Context, env *Env, belongs func(api.Process) bool,
	enough int) (map[id.Node][]id.PID, error) {
	tries := 0
	for range retry.Until(ctx, 100*time.Millisecond, time.Second) {
		l, err := listProcesses(ctx, env, api.ListProcesses{})
		if err != nil {
			return nil, err
		}
		nodes, found := map[id.Node][]id.PID{}, 0
		for _, p := range l.Processes {
			if belongs(p) && movable(p) {
				nodes[p.Node], found = append(nodes[p.Node], p.PID), found+1
			}
		}
		if len(l.Errors) == 0 || found >= enough {
			return nodes, nil
		} else if tries++; tries == locateTries {
			return nil, fmt.Errorf("cannot list the processes: %s", l.Errors[0])
		}
	}
	return nil, context.Cause(ctx)
}

func migrateOne(ctx context.Context, env *Env, req api.MigrateProcess) ([]api.Migration, error) {
	tries := 0
	for range retry.Until(ctx, 100*time.Millisecond, time.Second) {
		place, err := Call[api.ProcessPlace](ctx, env, api.ProcessWhere, api.WhereProcess{PID: req.PID, Retry: true})
		if err == nil {
			return migrate(ctx, env, place.Node, req, []id.PID{req.PID})
		} else if tries++; !req.Wait || !errno.Is(err, errno.Timeout) || tries == locateTries {
			return nil, err
		}
	}
	return nil, context.Cause(ctx)
}

// migrateTogether moves all processes of a request.
func migrateTogether(ctx context.Context, env *Env, req api.MigrateProcess) ([]api.Migration, error) {
	pids := append(req.With, req.PID)
	return migrateAll(ctx, env, func(p api.Process) bool { return slices.Contains(pids, p.PID) }, req,
		len(pids), errors.New("these processes do not exist"))
}

// migrateGroup moves the process group that req.PID names: what runs on a node of it, or with 0 all.
func migrateGroup(ctx context.Context, env *Env, req api.MigrateProcess, from id.Node) ([]api.Migration, error) {
	req.Group = true
	enough := math.MaxInt
	if from != 0 { // one member shows that the node has answered
		enough = 1
	}
	return migrateAll(ctx, env, func(p api.Process) bool { return p.PGID == req.PID && (from == 0 || p.Node == from) },
		req, enough, fmt.Errorf("there is no process group %d", req.PID))
}

// movable reports whether a process is worth a try.
func movable(p api.Process) bool {
	return p.PID.Home() != 0 && (p.State != "Z" || p.Threads > 1) && int(p.PID) != os.Getpid()
}

// migrateAll moves processes that belong together; none is the error if there are none. They come and go, and one that
// was not asked for may have been in the way: then it is tried again. See listMembers for enough.
func migrateAll(ctx context.Context, env *Env, belongs func(api.Process) bool, req api.MigrateProcess,
	enough int, none error) (moves []api.Migration, err error) {
	const tries, patience = 10, 2 * time.Second
	var before map[id.Node][]id.PID
	began := time.Now()
	for range tries {
		nodes, failed := listMembers(ctx, env, belongs, enough)
		if failed != nil {
			return moves, failed
		}
		if len(nodes) == 0 || maps.EqualFunc(nodes, before, slices.Equal) {
			return moves, cmp.Or(err, none)
		}
		moves, err = migrateNodes(ctx, env, nodes, req)
		if err == nil || before != nil && time.Since(began) > patience {
			break
		}
		before = nodes
	}
	return moves, err
}

// migrateNodes moves the processes of each node together, if those of all could.
func migrateNodes(ctx context.Context, env *Env, nodes map[id.Node][]id.PID,
	req api.MigrateProcess) (moves []api.Migration, err error) {
	if len(nodes) > 1 && !req.DryRun {
		look := req
		look.DryRun = true
		if _, err := migrateNodes(ctx, env, nodes, look); err != nil {
			return nil, err
		}
	}
	for _, n := range slices.Sorted(maps.Keys(nodes)) {
		made, err := migrate(ctx, env, n, req, nodes[n])
		if moves = append(moves, made...); err != nil {
			return moves, err
		}
	}
	return moves, nil
}

// migrate has the node that runs processes move them.
func migrate(ctx context.Context, env *Env, from id.Node, req api.MigrateProcess,
	pids []id.PID) ([]api.Migration, error) {
	status, err := Status(ctx, env)
	if err != nil {
		return nil, err
	}
	defer meanwhile(env, fmt.Sprintf("process %d is migrating to node %d", req.PID, req.To))()
	source, _ := status.Find(from)
	if from != status.Self && source.State != api.Shutdown {
		return migrateFrom(ctx, env, from, req, pids)
	} else if from != status.Self && os.Geteuid() != 0 {
		return nil, fmt.Errorf("process %d is on node %d, which is drained; log in there, or ask root", pids[0], from)
	}
	c, err := env.Dial(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }()
	var m api.Migrated
	req.PID, req.With = pids[0], pids[1:]
	method, params := api.ProcessMigrate, any(req)
	if from != status.Self { // a drained node runs no commands for others
		method, params = api.MethodMigrateFrom, api.MigrateFrom{Node: from, MigrateProcess: req}
	}
	// as long as its memory takes: the daemon ends a move that stands still
	if err = c.Call(ctx, method, params, &m); err != nil || m.PID == 0 {
		return m.With, err
	}
	return []api.Migration{m.Migration}, nil
}

// migrateFrom runs this command on another node, whose kernel says who asks.
func migrateFrom(ctx context.Context, env *Env, n id.Node, req api.MigrateProcess,
	pids []id.PID) ([]api.Migration, error) {
	var out, why bytes.Buffer
	argv := []string{"migrate", "--json", fmt.Sprint("--dry-run=", req.DryRun), req.To.String()}
	if req.Group {
		argv, pids = append(argv, "--group", "--from", n.String()), []id.PID{req.PID}
	} else if req.Job {
		argv = append(argv, "--job")
	} else if len(pids) > 1 {
		argv = append(argv, "--together")
	}
	for _, pid := range pids {
		argv = append(argv, fmt.Sprint(pid))
	}
	if req.Memory != "" { // an older one knows no such flag
		argv = append(argv, "--memory="+req.Memory)
	}
	exe, err := os.Executable()
	if err == nil {
		_, err = env.Exec(ctx, ExecRequest{Name: "migrate", Node: n, Path: exe, Dir: "/", Stdout: &out, Stderr: &why,
			Argv: argv, Wait: req.Wait})
	}
	if err != nil {
		return nil, err
	}
	var moves []api.Migration
	if json.Unmarshal(out.Bytes(), &moves) != nil || len(moves) == 0 {
		return nil, errors.New(strings.TrimPrefix(strings.TrimSpace(why.String()), "migrate: "))
	}
	return moves, nil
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
