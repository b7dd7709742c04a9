package applet

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/human"
	"ssi/internal/id"
	"ssi/monitor/health"
)

// statusReport is what `ssi status --json` prints.
type statusReport struct {
	Cluster  string     `json:"cluster"`
	ID       string     `json:"id"`
	Self     id.Node    `json:"self"`
	Init     id.Node    `json:"init,omitempty"` // 0 when nobody holds it
	Up       int        `json:"up"`             // nodes that are UP
	Nodes    int        `json:"nodes"`
	Loads    []api.Load `json:"loads"` // of the nodes that are UP
	Problems []Problem  `json:"problems"`

	// These do not affect the exit status.
	Risks   []Problem `json:"risks,omitempty"`
	Notices []Problem `json:"notices,omitempty"`
}

// Problem is a [health.Finding] in the JSON output of commands.
type Problem struct {
	Level health.Level `json:"level"`
	Check health.Check `json:"check"`
	Node  id.Node      `json:"node,omitempty"`
	What  string       `json:"what"`
	Todo  string       `json:"todo,omitempty"`
}

func newStatus(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status",
		Long: `status queries all nodes and prints a cluster summary, the load of each node, and
every problem with advice on fixing it. Problems include nodes that are down,
failed services, full disks, and clock and network faults. They are the same as in
ssi doctor --cluster, the metrics and the web view. Notices and risks, such as
differing versions or a disk that is filling up, do not affect the exit status.`,
		Example: `  ssi status
  ssi status --json | jq -r '.problems[].what'`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			snapshot, err := examine(cmd.Context(), env)
			if err != nil {
				return err
			}
			s := snapshot.Status
			r := statusReport{Cluster: s.Name, ID: s.ID, Self: s.Self, Init: s.InitNode, Loads: snapshot.Loads.Loads,
				Problems: []Problem{}}
			for _, f := range snapshot.Findings(env.Now()) {
				switch {
				case f.Level == health.Notice:
					r.Notices = append(r.Notices, Problem(f))
				case f.IsRisk():
					r.Risks = append(r.Risks, Problem(f))
				default:
					r.Problems = append(r.Problems, Problem(f))
				}
			}
			for _, n := range s.Nodes {
				if n.Role == api.RoleWitness {
					continue
				}
				r.Nodes++
				if n.State == api.Up {
					r.Up++
				}
			}
			err = output(cmd, env, r, func(w io.Writer) { printStatus(w, s, r) })
			if err == nil && len(r.Problems) > 0 {
				return StatusError(StatusFailure)
			}
			return err
		},
	}
	cmd.Flags().Bool("json", false, "print it as JSON")
	return Manual(cmd,
		"0 nothing is wrong\n1 there is a problem, or the node daemon is not running\n2 usage error",
		"cluster(1)", "loads(1)", "ssi-doctor(1)", "ssi-top(1)")
}

func printStatus(w io.Writer, s *api.ClusterStatus, r statusReport) {
	name := func(n id.Node) string {
		if node, ok := s.Find(n); ok && node.Name != "" {
			return fmt.Sprintf("%s (%d)", node.Name, n)
		}
		return n.String()
	}
	init := "there is no leader"
	if s.InitNode != 0 {
		init = "the leader is " + name(s.InitNode)
	}
	fmt.Fprintf(w, "Cluster %s: %d of %d nodes UP, %s; this is %s.\n\n", s.Name, r.Up, r.Nodes, init, name(s.Self))
	fmt.Fprintln(w, "NODE\tLOAD\tCPUS\tTASKS\tMEMORY FREE\tRUNS FOR")
	for _, l := range r.Loads {
		if l.Error == "" {
			fmt.Fprintf(w, "%s\t%d%%\t%d\t%d\t%s\t%s\n", name(l.Node), l.Value, l.CPUs, l.Tasks,
				human.FreeMemory(l), age(time.Duration(l.Uptime)*time.Millisecond))
		}
	}
	if len(r.Loads) > 0 {
		fmt.Fprintln(w)
	}
	if len(r.Problems) == 0 {
		fmt.Fprintln(w, "Nothing is wrong.")
	}
	printProblems(w, "What is wrong", r.Problems)
	printProblems(w, "\nRisks", r.Risks)
	printProblems(w, "\nNotices", r.Notices)
}

func printProblems(w io.Writer, title string, problems []Problem) {
	if len(problems) > 0 {
		fmt.Fprintf(w, "%s (%d):\n", title, len(problems))
	}
	for _, p := range problems {
		fmt.Fprintf(w, "  %s%s\n", printable(p.What), human.Prefixed("\n      ", printable(p.Todo)))
	}
}
