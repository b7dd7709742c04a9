package vproc

import (
	"context"
	"strings"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// handleNode serves api.ExecNode.
func (s *Space) handleNode(ctx context.Context, call *api.Call, in api.ExecNodeName) error {
	var found []id.Node
	if in.Name != api.BestNode {
		for _, m := range s.cluster.Members().Load().Nodes {
			if strings.EqualFold(m.Info.Name, in.Name) {
				found = append(found, m.Node)
			}
		}
	} else if n, ok := s.list.Best(ctx); ok {
		found = append(found, n)
	}
	if len(found) != 1 {
		return errno.New(errno.NotFound, "", 0, "%d nodes match the name %.80q", len(found), in.Name)
	}
	return call.Reply(api.ExecNodeReply{Node: found[0]})
}
