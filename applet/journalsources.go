package applet

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// sources returns the nodes whose journals can be read, and the node that reads for those that are not UP. It names
// the other nodes on standard error.
func (o *journalFlags) sources(ctx context.Context, env *Env) (nodes []api.NodeInfo, reader id.Node, _ error) {
	s, err := Status(ctx, env)
	var only id.Node
	if err == nil && o.node != "" {
		only, err = nodeArg(ctx, env, o.node)
	}
	if err != nil {
		return nil, 0, err
	}
	for _, n := range upNodes(s) {
		if reader == 0 || n.Node == s.Self {
			reader = n.Node
		}
	}
	if reader == 0 {
		return nil, 0, errno.New(errno.Unavailable, "", 0, "no node is UP; see `cluster`")
	}
	for _, n := range s.Nodes {
		switch {
		case only != 0 && n.Node != only, n.Role == api.RoleWitness, n.State == api.NeverUp:
		case n.State == api.Up:
			nodes = append(nodes, n)
		case hasStoredJournal(n.Node):
			fmt.Fprintf(env.Stderr, "journal: %s is %s; its last entries may be missing\n", n.Name, n.State)
			nodes = append(nodes, n)
		default:
			fmt.Fprintf(env.Stderr, "journal: %s is omitted: it is %s, and has no journal in a shared root\n", n.Name,
				n.State)
		}
	}
	if len(nodes) == 0 {
		return nil, 0, errno.New(errno.NotFound, "", 0, "no journal of node %d is available", only)
	}
	return nodes, reader, nil
}

// storedJournal returns the directory of a node's journal in the shared root.
func storedJournal(n id.Node) string {
	return filepath.Join(api.NodesDir, n.String(), "var/log/journal")
}

func hasStoredJournal(n id.Node) bool {
	files, _ := filepath.Glob(storedJournal(n) + "/*/*.journal*") // the pattern is valid
	return len(files) > 0
}

// journalCommand adapts a journalctl command to node n, and returns where to run it.
func journalCommand(n api.NodeInfo, reader id.Node, argv []string) (id.Node, []string) {
	if n.State == api.Up {
		return n.Node, argv
	}
	argv = slices.Insert(slices.Clone(argv), 1, "--directory="+storedJournal(n.Node))
	// Following would keep the files mapped here, and slow down the node's journald when it returns.
	if i := slices.Index(argv, "--follow"); i >= 0 {
		argv[i] = "--lines=10" // as --follow implies; the user's --lines comes later
	}
	return reader, argv
}
