package devshm

import "context"

// A node that was declared dead rejoins with its files, whose names may have been reused. Locks on two such files
// would not exclude each other, so they fail until one file is removed.

// findDuplicates returns the shared names in the root that both this node and another one have.
func (s *Server) findDuplicates(ctx context.Context) (names []string, _ error) {
	theirs, err := s.namesElsewhere(ctx)
	for _, n := range theirs {
		if name := string(n.GetName()); plain(name) && s.tmpfs.shared(name) != nil {
			names = append(names, name)
		}
	}
	return names, err
}

// nameAmong returns the one of names in the root that leads to a file, or "".
func (t *tmpfs) nameAmong(node uint64, names []string) string {
	for _, name := range names {
		if t.shared(name).GetNode() == node || t.topName(node) == name {
			return name
		}
	}
	return ""
}
