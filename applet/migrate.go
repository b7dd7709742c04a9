package applet

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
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
	var dryRun bool
	cmd := &cobra.Command{
		Use: "migrate NODE|best PID…",
		Long: `migrate moves running processes to a node. They keep their PID, memory, threads,
open files and terminal, and their parents wait for them as before. What cannot
move is refused with the reason, and goes on where it is: so far a process with
children, sockets or locks.

The owner of a process and root may move it, unless it is pinned: it ignores
SIGMIGRATE, which is SIGSTKFLT.`,
		Example: `  migrate 2 $!
  migrate --dry-run best 33102 33107`,
		Args: Args(2, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			pids, err := parsePIDs(strings.Join(args[1:], ","))
			if err != nil {
				return Usagef("%v", err)
			}
			moves := []api.Migration{}
			for _, pid := range pids {
				m, err := migrate(cmd.Context(), env, args[0], api.MigrateProcess{PID: pid, DryRun: dryRun})
				if _, wrong := errors.AsType[*UsageError](err); wrong {
					return err
				} else if err != nil {
					fmt.Fprintln(env.Stderr, "migrate:", err)
					continue
				}
				moves = append(moves, m)
			}
			if err := output(cmd, env, moves, func(w io.Writer) { printMoves(w, moves, dryRun) }); err != nil ||
				len(moves) == len(pids) {
				return err
			}
			return StatusError(1)
		},
	}
	cmd.Flags().BoolVarP(&dryRun, "dry-run", "n", false,
		"say whether they could move and what would be sent; move nothing")
	cmd.Flags().Bool("json", false, "print JSON")
	return Manual(cmd, "0 all have moved, or could\n1 at least one has not; stderr says which and why\n"+
		"2 the command line makes no sense",
		"onnode(1)", "where_pid(1)", "ssi-checkpoint(1)")
}

// migrate has the node that runs a process move it.
func migrate(ctx context.Context, env *Env, to string, req api.MigrateProcess) (m api.Migration, err error) {
	if req.To, err = runNode(ctx, env, to); err != nil {
		return m, err
	}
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
	exe, err := os.Executable()
	if err == nil {
		_, err = env.Exec(ctx, ExecRequest{Name: "migrate", Node: n, Path: exe, Dir: "/", Stdout: &out, Stderr: &why,
			Argv: []string{"migrate", "--json", fmt.Sprint("--dry-run=", req.DryRun), req.To.String(),
				fmt.Sprint(req.PID)}})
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
		switch size := float64(m.Bytes) / (1 << 20); {
		case m.From == m.To:
			fmt.Fprintf(w, "%d runs on node %d already.\n", m.PID, m.To)
		case dryRun:
			fmt.Fprintf(w, "%d could move to node %d, with %.1f MiB.\n", m.PID, m.To, size)
		default:
			fmt.Fprintf(w, "%d has moved to node %d, with %.1f MiB; it stood still for %.1f ms.\n", m.PID, m.To, size,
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
