package vproc

import (
	"context"
	"errors"
	"net"
	"slices"

	"google.golang.org/protobuf/proto"

	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// opener implements rexec.Opener.
type opener struct{ cluster *cluster.Cluster }

// OpenBulk opens a stream to another node. Its errors are for users.
func (o opener) OpenBulk(ctx context.Context, n id.Node, kind string, header []byte) (net.Conn, error) {
	node := o.cluster.Members().Load().Get(n)
	if node.Info.Witness {
		return nil, errno.New(errno.Unavailable, "", n, "it is a witness, which runs no programs")
	}
	s, err := o.cluster.Transport().OpenBulk(ctx, n, kind, header)
	if err == nil {
		return s, nil
	}
	var e *errno.Error
	switch {
	case !errors.As(err, &e) || n == o.cluster.Self():
		return nil, err
	case node.State == member.NeverUp:
		return nil, errno.New(errno.NotFound, "", n,
			"no such node in the cluster; `ssi cluster` lists the nodes")
	case !node.State.Alive():
		text := node.State.String()
		if node.Cause != "" {
			text += ": " + node.Cause
		}
		return nil, errno.New(errno.Unavailable, "", n,
			"it is %s; start it, or choose a node that `ssi cluster` shows as UP", text)
	}
	return nil, &errno.Error{Node: e.Node, Kind: e.Kind, Text: e.Text,
		Err: err} // omit the operation, which means nothing to a user
}

// peers gives the process list and other subsystems access to the cluster.
type peers struct{ cluster *cluster.Cluster }

// Self returns this node's number.
func (p peers) Self() id.Node { return p.cluster.Self() }

// Nodes returns the nodes that may have processes.
func (p peers) Nodes() []id.Node {
	return runningNodes(p.cluster.Members().Load())
}

// runningNodes returns the nodes that are UP or SHUTDOWN, except witnesses.
func runningNodes(v *member.View) []id.Node {
	var up []id.Node
	for _, n := range v.Nodes {
		if n.State.Running() && !n.Info.Witness {
			up = append(up, n.Node)
		}
	}
	return up
}

// Call calls a method on a node.
func (p peers) Call(ctx context.Context, n id.Node, method string, req, reply proto.Message) error {
	return p.cluster.Transport().Call(ctx, n, method, req, reply)
}

// Stream calls a method with a streamed reply.
func (p peers) Stream(ctx context.Context, n id.Node, method string, req proto.Message,
	take func([]byte) error) error {
	return p.cluster.Transport().Stream(ctx, n, method, req, take)
}

// reachable is like peers, but a fenced node sees only itself, as in /proc.
type reachable struct{ peers }

// Nodes returns the nodes to query.
func (r reachable) Nodes() []id.Node {
	if r.cluster.AwaitStart(); !r.cluster.Serving().Load().OK {
		return []id.Node{r.cluster.Self()}
	}
	return r.peers.Nodes()
}

// others returns the nodes that Nodes omits.
func (r reachable) others() []id.Node {
	if r.cluster.Serving().Load().OK {
		return nil
	}
	return slices.DeleteFunc(r.peers.Nodes(), func(n id.Node) bool { return n == r.cluster.Self() })
}

// targets is like reachable, but omits the nodes that take no new work.
type targets struct{ reachable }

// Nodes returns the nodes to choose from.
func (t targets) Nodes() []id.Node { return slices.DeleteFunc(t.reachable.Nodes(), t.drained) }

func (t targets) drained(n id.Node) bool {
	return t.cluster.Serving().Load().OK && t.cluster.Members().Load().Get(n).State == member.Shutdown
}
