package applet

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
)

// How urgent a finding is.
const (
	critical = "critical" // something has stopped, or is about to
	warning  = "warning"
	notice   = "notice" // no reason for an exit status
)

// finding is a line of `ssi doctor --cluster`.
type finding struct {
	Level string `json:"level"`
	Problem
}

// examination is what all nodes have said.
type examination struct {
	Status *api.ClusterStatus
	Loads  api.Loads
	Facts  api.Facts
}

func examine(ctx context.Context, env *Env) (e examination, err error) {
	if e.Status, err = MeasuredStatus(ctx, env); err != nil {
		return e, err
	}
	e.Loads, _ = Call[api.Loads](ctx, env, api.ProcessLoads, api.ListLoads{}) // a fenced node has none
	e.Facts, err = Call[api.Facts](ctx, env, api.MethodFacts, struct{}{})
	return e, err
}

// doctorCluster is `ssi doctor --cluster`.
func doctorCluster(cmd *cobra.Command, env *Env) error {
	done := meanwhile(env, "asking the nodes")
	e, err := examine(cmd.Context(), env)
	if done(); err != nil {
		return err
	}
	found := e.findings(env.Now())
	err = output(cmd, env, found, func(w io.Writer) {
		if len(found) == 0 {
			fmt.Fprintf(w, "All nodes (%d) have answered, and nothing is wrong.\n", len(e.Facts.Nodes))
		}
		for _, f := range found {
			fmt.Fprintf(w, "%s\t%s%s\n", f.Level, printable(f.What), prefixed("\n\t  ", printable(f.Todo)))
		}
	})
	if err == nil && len(found) > 0 && found[0].Level != notice {
		return StatusError(StatusFailure)
	}
	return err
}

// noter adds a finding.
type noter func(level string, node id.Node, todo, what string, args ...any)

// findings is what is wrong, the most urgent first.
func (e examination) findings(now time.Time) []finding {
	found := []finding{}
	for _, p := range problems(e.Status, api.Loads{}, now) {
		found = append(found, finding{warning, p})
	}
	stopped := 0 // problems begins with these
	for _, ok := range []bool{e.Status.Serving, e.Status.Quorum} {
		if !ok {
			found[stopped].Level = critical
			stopped++
		}
	}
	add := func(level string, node id.Node, todo, what string, args ...any) {
		if n, ok := e.Status.Find(node); ok {
			what, args = "%s: "+what, append([]any{n.Name}, args...)
		}
		found = append(found, finding{level, Problem{Node: node, What: fmt.Sprintf(what, args...), Todo: todo}})
	}
	for _, f := range e.Facts.Nodes {
		nodeFindings(f, now, add)
	}
	for _, l := range e.Loads.Loads {
		if l.MemAvailable < l.MemTotal/20 {
			add(warning, l.Node, "find the largest processes with `ssi top` and move them with `migrate`",
				"only %s of memory is free",
				freeText(l))
		}
	}
	e.compare(add)
	e.racks(add)
	rank := []string{critical, warning, notice}
	slices.SortStableFunc(found, func(a, b finding) int {
		return slices.Index(rank, a.Level) - slices.Index(rank, b.Level)
	})
	return found
}

// levelOf is that of something that runs out; "" if there is enough.
func levelOf[N cmp.Ordered](left, tooLittle, little N) string {
	switch {
	case left < tooLittle:
		return critical
	case left < little:
		return warning
	}
	return ""
}

func nodeFindings(f api.NodeFacts, now time.Time, add noter) {
	if f.Error != "" && !f.Earlier {
		add(warning, f.Node, "check its network and console", "it does not answer: %s", f.Error)
	}
	for _, d := range f.Disks {
		if level := levelOf(d.FreeBytes, d.Bytes/50, d.Bytes/10); level != "" {
			add(level, f.Node, "remove files there; `du -x` finds them", "%s is %d%% full, with %s free", d.Dir,
				100-100*d.FreeBytes/d.Bytes, shortBytes(d.FreeBytes))
		}
		if level := levelOf(d.FreeInodes, d.Inodes/50, d.Inodes/10); level != "" {
			add(level, f.Node, "remove files there; `du -x --inodes` finds them", "%s has room for %d more files",
				d.Dir, d.FreeInodes)
		}
	}
	for _, c := range f.Certificates {
		const day = 24 * time.Hour
		todo := "check its clock; if that is correct, recreate the cluster with `ssi snapshot` and `ssi restore`"
		if c.Use == api.CertificateWeb {
			todo = "renew `cert` of [web] in its ssi.toml"
		}
		if level := levelOf(c.Ends.Sub(now), 7*day, 30*day); level != "" {
			add(level, f.Node, todo, "its %s certificate is valid until %s", c.Use, stamp(c.Ends))
		}
	}
	if f.Time.Refused != "" {
		add(warning, f.Node, "see [time] in ssi.toml", "its clock has no time source: %s", f.Time.Refused)
	}
	if f.Program.Error != "" {
		add(notice, f.Node, "", "its last upgrade has failed: %s", f.Program.Error)
	}
	if len(f.Program.Behind) > 0 {
		add(notice, f.Node, "after `ssi upgrade`, each daemon is replaced once no process depends on it",
			"some daemons run a different version from the node daemon: %s",
			strings.Join(slices.Sorted(maps.Keys(f.Program.Behind)), ", "))
	}
}

// groups is the nodes by what they say; those that say nothing are left out.
func (e examination) groups(says func(api.NodeFacts) string) map[string][]id.Node {
	all := map[string][]id.Node{}
	for _, f := range e.Facts.Nodes {
		all[says(f)] = append(all[says(f)], f.Node)
	}
	delete(all, "")
	return all
}

// compare finds what should be the same on all nodes.
func (e examination) compare(add noter) {
	differ := func(level, what, todo string, says func(api.NodeFacts) string) {
		var each []string
		for text, nodes := range e.groups(says) {
			each = append(each, fmt.Sprintf("%s on %s", text, nodeRanges(nodes)))
		}
		if slices.Sort(each); len(each) > 1 {
			add(level, 0, todo, "the %s differ: %s", what, strings.Join(each, "; "))
		}
	}
	differ(warning, "versions of ssi", "`ssi upgrade` makes them the same", func(f api.NodeFacts) string {
		if f.Earlier {
			return "an earlier version"
		}
		return f.Program.Version
	})
	differ(notice, "kernels", "boot the same kernel on all nodes: migration between different kernels may fail",
		func(f api.NodeFacts) string { return f.Kernel })
}

// racks finds those without which there is no majority of the voters.
func (e examination) racks(add noter) {
	var voters []id.Node
	for _, n := range e.Status.Nodes {
		if n.Votes() {
			voters = append(voters, n.Node)
		}
	}
	racks := e.groups(func(f api.NodeFacts) string { return f.Rack })
	for _, rack := range slices.Sorted(maps.Keys(racks)) {
		in := slices.DeleteFunc(racks[rack], func(n id.Node) bool { return !slices.Contains(voters, n) })
		if len(in) > 1 && 2*len(in) >= len(voters) {
			add(warning, 0,
				"spread the voters and any witness over three racks; nodes with `capable = false` are chosen last",
				"rack %s has %d of %d voters (%s): without it the cluster stops", rack, len(in), len(voters),
				nodeRanges(in))
		}
	}
}

// nodeRanges writes ascending numbers as 1-3,7.
func nodeRanges(nodes []id.Node) (text string) {
	for i, n := range nodes {
		switch {
		case i == 0 || nodes[i-1] != n-1:
			text += "," + n.String()
		case i == len(nodes)-1 || nodes[i+1] != n+1:
			text += "-" + n.String()
		}
	}
	return strings.TrimPrefix(text, ",")
}
