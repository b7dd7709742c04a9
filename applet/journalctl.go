package applet

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/pty"
)

// pagerLines is how many entries journalctl(1) shows with --pager-end.
const pagerLines = 1000

func newJournalctl(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "journalctl [ARGUMENT…]",
		Long: `Login shells run this command in place of journalctl. A query for a unit (-u)
shows entries from all nodes, as ssi journal does, provided that it uses only the
options of ssi journal and -a, -e, -l, -q, -x and --no-pager. Other queries go to
the distribution's journalctl, which shows only this node.`,
		Example: `  journalctl -xeu nginx
  command journalctl -u nginx     # this node only`,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 && args[0] == "--help" {
				return cmd.Help()
			}
			ctx, q := cmd.Context(), parseJournalctl(args)
			if q == nil || !amongOthers(ctx, env) {
				argv := append([]string{"journalctl"}, args...)
				status, err := notReplaced(argv[0], env.Replace(argv[0], argv, os.Environ()))
				return &failed{status: status, err: err}
			}
			paged := *env
			if f, ok := env.Stdout.(*os.File); ok && pty.IsTerminal(f) && !q.follow && !q.noPager {
				if in, wait := startPager(env, q.end); in != nil {
					paged.Stdout = in
					defer wait()
				}
			}
			return q.run(ctx, &paged, q.argv(q.cmd, q.cmd.Flags().Args()), q.cmd.Flags().Changed("lines"), false)
		},
	}
	return Manual(cmd, exitFan, "ssi-journal(1)")
}

// journalQuestion is a command line of journalctl(1) that all nodes can answer.
type journalQuestion struct {
	journalFlags
	cmd          *cobra.Command // has the flags
	noPager, end bool
}

// parseJournalctl returns nil for a command line that is none.
func parseJournalctl(args []string) *journalQuestion {
	q := &journalQuestion{cmd: &cobra.Command{}}
	q.flags(q.cmd)
	f := q.cmd.Flags()
	f.SetOutput(io.Discard)
	f.BoolVar(&q.noPager, "no-pager", false, "")
	f.BoolVarP(&q.end, "pager-end", "e", false, "")
	for name, letter := range map[string]string{"all": "a", "full": "l", "quiet": "q", "catalog": "x"} {
		f.BoolP(name, letter, false, "")
	}
	if f.Parse(args) != nil || !f.Changed("unit") || f.Changed("json") || q.lines < 0 ||
		slices.ContainsFunc(f.Args(), func(match string) bool { return !strings.Contains(match, "=") }) {
		return nil
	}
	if q.end && !f.Changed("lines") {
		_ = f.Set("lines", fmt.Sprint(pagerLines)) // it is a number
	}
	return q
}

// amongOthers reports whether this machine is a working node of a cluster with other nodes.
func amongOthers(ctx context.Context, env *Env) bool {
	s, err := Status(ctx, env)
	return err == nil && s.Serving && len(s.Nodes) > 1 && len(upNodes(s)) > 0
}

// startPager starts the user's, as journalctl(1) would; nil: there is none. wait ends its input, and waits until the
// user has left it.
func startPager(env *Env, atEnd bool) (in io.WriteCloser, wait func()) {
	for _, line := range []string{env.Getenv("SYSTEMD_PAGER"), env.Getenv("PAGER"), "less"} {
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		pager := exec.Command(words[0], words[1:]...)
		pager.Stdout, pager.Stderr, pager.Env = env.Stdout, env.Stderr, append(os.Environ(), "LESS=FRSXMK")
		if atEnd {
			pager.Env = append(pager.Env, "LESS=FRSXMK +G")
		}
		if in, err := pager.StdinPipe(); err == nil && pager.Start() == nil {
			return in, func() { _, _ = in.Close(), pager.Wait() }
		}
	}
	return nil, nil
}
