package devshm

import (
	"context"
	"os"
	"strings"

	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

// A node that was declared dead rejoins with its files, whose names may have been reused. Locks on two such files
// would not exclude each other, so they fail until one file is removed.

// findDuplicates returns the shared names in the root that both this node and another one have.
func (s *Server) findDuplicates(ctx context.Context) (names []string, _ error) {
	replies, err := iod.All(s.host, func(n id.Node) (*Reply, error) {
		reply := &Reply{}
		return reply, unlessUnsupported(s.host.Call(ctx, n, methodDo, &Request{Op: uint32(fuse.Readdir)}, reply))
	})
	for _, reply := range replies {
		for _, n := range reply.GetNames() {
			if name := string(n.GetName()); plain(name) && s.tmpfs.shared(name) != nil {
				names = append(names, name)
			}
		}
	}
	return names, err
}

// nameAmong returns the one of names in the root that leads to a file, or "".
func (t *tmpfs) nameAmong(node uint64, names []string) string {
	if len(names) == 0 {
		return ""
	}
	var path string
	_ = t.with(node, func(fd int) (err error) { // a file that is gone has no name
		path, err = os.Readlink(pathOf(fd))
		return err
	})
	root, _ := os.Readlink(pathOf(t.root)) // the directory is open
	path = strings.TrimPrefix(strings.TrimPrefix(path, root), "/")
	for _, name := range names {
		if t.shared(name).GetNode() == node || strings.HasPrefix(path, name+"/") {
			return name
		}
	}
	return ""
}
