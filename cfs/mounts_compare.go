package cfs

import (
	"slices"
	"strings"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
)

// plan is what a node has to do about its mounts.
type plan struct {
	share, withdraw []api.MountInfo // tell all nodes
	mount, unmount  []api.MountInfo // here
}

// compare says what is to be done about what is mounted here and what all have. had are the directories where both
// were the case before: who unmounts there, does it for all nodes.
func compare(here, all []api.MountInfo, had map[string]bool) (p plan) {
	for _, m := range here {
		switch {
		case contains(all, m.Dir):
		case had[m.Dir]:
			p.unmount = append(p.unmount, m)
		default:
			p.share = append(p.share, m)
		}
	}
	for _, m := range all {
		switch {
		case contains(here, m.Dir):
		case had[m.Dir]:
			p.withdraw = append(p.withdraw, m)
		default:
			p.mount = append(p.mount, m)
		}
	}
	slices.Reverse(p.unmount) // what is mounted in another goes first
	return p
}

// candidates is what of the mounts of this node all should have. local are the directories where mounts stay on it.
func candidates(mounted []proc.Mount, root Place, self id.Node, local []string) []api.MountInfo {
	var list []api.MountInfo
	for _, m := range mounted {
		ofRoot := !root.Outside && len(root.Hosts) > 0 && m.Source == root.sourceOf(m.Dir) // a disk of its server
		own := len(root.Hosts) > 0 && strings.HasPrefix(m.Source, root.sourceOf(keptDir)+"/")
		if own || !slices.Contains(reachable(), m.Kind) || m.Root != "/" || m.Dir == "/" || ownDir(m.Dir) || ofRoot ||
			slices.Contains(local, m.Dir) ||
			strings.HasPrefix(m.Dir, keptDir+"/") ||
			slices.ContainsFunc(list, func(o api.MountInfo) bool { return o.Dir == m.Dir }) {
			continue
		}
		list = append(list,
			api.MountInfo{Dir: m.Dir, Kind: m.Kind, Source: m.Source, Options: portable(m.Options), Node: self})
	}
	return list
}

// portable is options without those of one node.
func portable(options []string) []string {
	return slices.DeleteFunc(slices.Clone(options), func(o string) bool { return strings.HasPrefix(o, "clientaddr=") })
}
