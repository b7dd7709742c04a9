package mounts

import (
	"slices"
	"strings"

	"ssi/cfs/internal/catalog"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
)

// changes lists the actions that bring a node's mounts and the clusterwide mounts into agreement.
type changes struct {
	share, withdraw []api.MountInfo // in the registry
	mount, unmount  []api.MountInfo // on this node
}

// compare returns the changes needed, given the local mounts (here) and the clusterwide mounts (all). inSync holds the
// directories that were in both lists before; an unmount at one of them applies to all nodes.
func compare(here, all []api.MountInfo, inSync map[string]bool) (p changes) {
	for _, m := range here {
		switch {
		case catalog.HasDir(all, m.Dir):
		case inSync[m.Dir]:
			p.unmount = append(p.unmount, m)
		default:
			p.share = append(p.share, m)
		}
	}
	for _, m := range all {
		switch {
		case catalog.HasDir(here, m.Dir):
		case inSync[m.Dir]:
			p.withdraw = append(p.withdraw, m)
		default:
			p.mount = append(p.mount, m)
		}
	}
	slices.Reverse(p.unmount) // submounts first
	return p
}

// candidates returns the network mounts of this node that all nodes should have, except those at the directories in
// local.
func candidates(mounted []proc.Mount, root catalog.Location, self id.Node, local []string) []api.MountInfo {
	var list []api.MountInfo
	for _, m := range mounted {
		ofRoot := !root.Outside && len(root.Hosts) > 0 && m.Source == root.SourceOf(m.Dir) // a root server's disk
		own := len(root.Hosts) > 0 && strings.HasPrefix(m.Source, root.SourceOf(NodesDir)+"/")
		if own || !slices.Contains(networkTypes(), m.Kind) || m.Root != "/" || m.Dir == "/" ||
			isPerNodeDir(m.Dir) || ofRoot || slices.Contains(local, m.Dir) ||
			strings.HasPrefix(m.Dir, NodesDir+"/") ||
			slices.ContainsFunc(list, func(o api.MountInfo) bool { return o.Dir == m.Dir }) {
			continue
		}
		list = append(list,
			api.MountInfo{Dir: m.Dir, Kind: m.Kind, Source: m.Source, Options: portable(m.Options), Node: self})
	}
	return list
}

// portable returns options without the node-specific ones.
func portable(options []string) []string {
	return slices.DeleteFunc(slices.Clone(options), func(o string) bool { return strings.HasPrefix(o, "clientaddr=") })
}
