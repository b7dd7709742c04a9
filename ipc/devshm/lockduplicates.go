package devshm

import (
	"context"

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
	for _, name := range names {
		if t.shared(name).GetNode() == node {
			return name
		}
	}
	return ""
}
