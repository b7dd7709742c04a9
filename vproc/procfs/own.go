package procfs

import (
	"os"

	"ssi/internal/api"
)

// ownListed is how many of ownTops a listing has: those that every node has.
const ownListed = 2

// ownTops is the directories of the shared root in which a node may have files of its own: /cluster/nodeN shows them
// to all.
func ownTops() []string { return []string{"etc", "var", "home", "opt", "root", "srv", "usr"} }

// sharedRoot reports whether people here live in a root that nodes share. It looks at nothing that another node
// serves: on a machine without a disk this role has the root in memory.
func sharedRoot() bool {
	for _, path := range []string{api.RootMark, api.NodesDir} {
		if _, err := os.Stat(path); err == nil {
			return true
		}
	}
	return false
}
