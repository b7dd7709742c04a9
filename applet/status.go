package applet

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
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
}

func newStatus(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status",
		Long: `status queries all nodes and prints a cluster summary, the load of each node, and
every problem with advice on fixing it. Problems include nodes that are down,
missing voters, clock and link faults, and machines waiting for approval. The exit
status is 0 if there are no problems.`,
		Example: `  ssi status
  ssi status --json | jq -r '.problems[].what'`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := MeasuredStatus(cmd.Context(), env)
			if err != nil {
				return err
			}
			loads, err := Call[api.Loads](cmd.Context(), env, api.ProcessLoads, api.ListLoads{})
			if err != nil {
				loads.Loads = nil // a fenced node asks nobody: its status says why
			}
			r := statusReport{Cluster: s.Name, ID: s.ID, Self: s.Self, Init: s.InitNode, Loads: loads.Loads,
				Problems: problems(s, loads, env.Now())}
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
			fmt.Fprintf(w, "%s\t%d%%\t%d\t%d\t%s\t%s\n", name(l.Node), l.Value, l.CPUs, l.Tasks, freeText(l),
				age(time.Duration(l.Uptime)*time.Millisecond))
		}
	}
	if len(r.Loads) > 0 {
		fmt.Fprintln(w)
	}
	if len(r.Problems) == 0 {
		fmt.Fprintln(w, "Nothing is wrong.")
		return
	}
	fmt.Fprintf(w, "What is wrong (%d):\n", len(r.Problems))
	for _, p := range r.Problems {
		text := "  " + p.What
		if p.Todo != "" {
			text += "\n      " + p.Todo
		}
		fmt.Fprintln(w, text)
	}
}

// freeText is the memory that programs can still get, and its share.
func freeText(l api.Load) string {
	if l.MemTotal == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f GiB (%d%%)", float64(l.MemAvailable)/(1<<30), 100*l.MemAvailable/l.MemTotal)
}
