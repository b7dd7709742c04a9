package applet

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/service"
)

// runningUnit is a service as `systemctl list-units` has it, and where it is so.
type runningUnit struct {
	Unit        string    `json:"unit"`
	Nodes       []id.Node `json:"nodes"`
	Active      string    `json:"active"`
	Sub         string    `json:"sub"`
	Description string    `json:"description"`
}

// unitsOf reads what systemctl says on one node: what runs there, not what it adds for root of others.
func unitsOf(b []byte, n id.Node) (units []runningUnit, err error) {
	if err := json.Unmarshal(b, &units); err != nil {
		return nil, fmt.Errorf("systemctl on node %d printed an invalid unit list: %w", n, err)
	}
	units = slices.DeleteFunc(units, func(u runningUnit) bool { return service.Elsewhere(u.Description) })
	for i := range units {
		units[i].Nodes = []id.Node{n}
	}
	return units, nil
}

// together makes one of what is the same on several nodes.
func together(units []runningUnit) (all []runningUnit) {
	slices.SortStableFunc(units, func(a, b runningUnit) int {
		return cmp.Or(cmp.Compare(a.Unit, b.Unit), cmp.Compare(a.Sub, b.Sub))
	})
	for _, u := range units {
		if i := len(all) - 1; i >= 0 && all[i].Unit == u.Unit && all[i].Sub == u.Sub {
			all[i].Nodes = append(all[i].Nodes, u.Nodes...)
			continue
		}
		all = append(all, u)
	}
	return all
}

// closer is a buffer that runOn can close.
type closer struct{ bytes.Buffer }

func (*closer) Close() error { return nil }

// listUnits lists the services of all nodes.
func listUnits(cmd *cobra.Command, env *Env) error {
	s, err := Status(cmd.Context(), env)
	if err != nil {
		return err
	}
	nodes := upNodes(s)
	if len(nodes) == 0 {
		return errno.New(errno.Unavailable, "", 0, "no node is UP; see `cluster`")
	}
	said := make([]closer, len(nodes))
	ends := runOn(cmd.Context(), env, "service", nodes,
		[]string{"systemctl", "list-units", "--type=service", "--state=running,failed", "--output=json"},
		func(i int) io.WriteCloser { return &said[i] })
	var units []runningUnit
	for i, n := range nodes {
		if ends[i].status != 0 {
			continue // reportEnds says it
		}
		of, err := unitsOf(said[i].Bytes(), n.Node)
		if err != nil {
			return err
		}
		units = append(units, of...)
	}
	if len(units) == 0 {
		if err := reportEnds(env, "service", ends); err != nil {
			return err
		}
	}
	units = together(units)
	if err := output(cmd, env, units, func(w io.Writer) {
		fmt.Fprintln(w, "SERVICE\tON\tSTATE\tDESCRIPTION")
		for _, u := range units {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", printable(strings.TrimSuffix(u.Unit, ".service")), numbers(u.Nodes),
				u.Sub, printable(u.Description))
		}
	}); err != nil {
		return err
	}
	return reportEnds(env, "service", ends)
}
