package proctab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/vproc/place"
)

// Cluster is what the local side needs to know of the cluster. All methods may
// be called from any goroutine.
type Cluster interface {
	// Self is the number of this node.
	Self() id.Node
	// Nodes is the nodes that are UP, ascending. This node answers for itself
	// even if it is not among them.
	Nodes() []id.Node
	// Call and Stream ask another node (ics.Transport). They end with an error
	// when the node leaves.
	Call(ctx context.Context, n id.Node, method string, req, reply proto.Message) error
	Stream(ctx context.Context, n id.Node, method string, req proto.Message, take func(item []byte) error) error
}

// Local serves the ssi.process methods to the commands of this machine.
type Local struct {
	// Search, if set, is the node of a process that has outlived its home; 0 for all others.
	Search func(context.Context, id.PID) id.Node
	// Unreachable, if set, returns the nodes that are UP, but missing from Cluster.Nodes because of an outage.
	Unreachable func() []id.Node
	// Drained, if set, reports whether a node takes no new work. The loads of all nodes then omit it.
	Drained func(id.Node) bool

	node    *Node
	cluster Cluster
	picks   picks
}

// NewLocal makes the local side; node answers for this node without the network.
func NewLocal(node *Node, cluster Cluster) *Local { return &Local{node: node, cluster: cluster} }

// Register adds the methods to the server of the local socket.
func (l *Local) Register(s interface {
	Handle(method string, h api.Handler)
}) {
	s.Handle(api.ProcessList, api.With(l.list))
	s.Handle(api.ProcessSignal, api.With(l.signal))
	s.Handle(api.ProcessRenice, api.With(l.renice))
	s.Handle(api.ProcessWhere, api.With(l.where))
	s.Handle(api.ProcessLoads, api.With(l.loads))
}

// nodeTimeout is how long to wait for one node.
func nodeTimeout(ms int) time.Duration {
	if ms <= 0 {
		ms = api.DefaultNodeTimeout
	}
	return time.Duration(min(ms, api.MaxNodeTimeout)) * time.Millisecond
}

// scope is the nodes that a listing goes to.
func (l *Local) scope(op string, n id.Node, local bool) ([]id.Node, error) {
	if local {
		return []id.Node{l.cluster.Self()}, nil
	}
	return l.choose(op, n)
}

// choose is the nodes that a call goes to: n, or with n = 0 all.
func (l *Local) choose(op string, n id.Node) ([]id.Node, error) {
	nodes := l.cluster.Nodes()
	if !slices.Contains(nodes, l.cluster.Self()) {
		nodes = append(slices.Clone(nodes), l.cluster.Self())
		slices.Sort(nodes)
	}
	if n == 0 {
		return nodes, nil
	}
	if !n.Valid() {
		return nil, errno.New(errno.Invalid, op, 0, "%d is not a node number (1 to %d)", n, id.MaxNode)
	}
	if !slices.Contains(nodes, n) && slices.Contains(l.unreachable(), n) {
		return nil, errno.New(errno.Unavailable, op, 0, "%s", outageReason(n))
	}
	if !slices.Contains(nodes, n) {
		return nil, errno.New(errno.Unavailable, op, 0, "node %d is not UP; see `cluster`", n)
	}
	return []id.Node{n}, nil
}

func (l *Local) unreachable() []id.Node {
	if l.Unreachable == nil {
		return nil
	}
	return l.Unreachable()
}

// outageReason is the message for an unreachable node.
func outageReason(n id.Node) string {
	return fmt.Sprintf("node %d: cannot be reached while this node has no contact with the cluster", n)
}

// each calls f for all nodes at once, each with its own deadline, and waits.
func each(ctx context.Context, nodes []id.Node, timeout time.Duration, f func(ctx context.Context, i int, n id.Node)) {
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			f(ctx, i, n)
		})
	}
	wg.Wait()
}

// reason is the line for the user about a node that could not be asked.
func reason(n id.Node, timeout time.Duration, err error) string {
	prefix := fmt.Sprintf("node %d: ", n)
	if errors.Is(err, context.DeadlineExceeded) || errno.Is(err, errno.Timeout) {
		return fmt.Sprintf("%sdid not answer within %v", prefix, timeout)
	}
	text := strings.ReplaceAll(err.Error(), "\n", "; ")
	if strings.Contains(text, prefix) {
		return text
	}
	return prefix + text
}

func (l *Local) where(ctx context.Context, c *api.Call, req api.WhereProcess) error {
	n, err := l.Where(ctx, req)
	if err != nil {
		return err
	}
	return c.Reply(api.ProcessPlace{PID: req.PID, Node: n, Home: req.PID.Home()})
}

// Where is the node that runs a process.
func (l *Local) Where(ctx context.Context, req api.WhereProcess) (id.Node, error) {
	if req.PID <= 0 || req.PID > maxPID {
		return 0, errno.New(errno.Invalid, "where", 0, "%d is not a process ID", req.PID)
	}
	timeout := nodeTimeout(req.Timeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	n, exists, err := l.find(ctx, l.owner(ctx, req.Node, req.PID), req.PID, timeout)
	if err != nil && req.Retry {
		if _, down := l.choose("where", n); down == nil {
			return n, errno.New(errno.Timeout, "", 0, "%w", err)
		}
	}
	if err == nil && !exists {
		err = errno.New(errno.NotFound, "", 0, "no process %d on node %d", req.PID, n)
	}
	return n, err
}

// find searches for a process, beginning at node n. It returns the last node that it asked.
func (l *Local) find(ctx context.Context, n id.Node, pid id.PID, timeout time.Duration) (id.Node, bool, error) {
	for search := (place.Search{First: n}); ; {
		exists, redirect, err := l.existsOn(ctx, n, pid, timeout)
		if exists || err != nil {
			return n, exists, err
		}
		next, inTransit := search.Next(n, redirect)
		if next == 0 {
			return n, false, nil
		}
		if inTransit && retry.Pause(ctx, place.TransitPause) != nil {
			return n, false, errno.New(errno.Timeout, "where", n, "process %d is still migrating; try again", pid)
		}
		n = next
	}
}

// existsOn reports whether node n has a process. If not, it returns the node's redirect.
func (l *Local) existsOn(ctx context.Context, n id.Node, pid id.PID, timeout time.Duration) (bool, id.Node, error) {
	if _, err := l.choose("where", n); err != nil {
		return false, 0, err
	}
	if n == l.cluster.Self() {
		exists, moved := l.node.exists(pid)
		return exists, moved, nil
	}
	var rep WhereReply
	if err := l.cluster.Call(ctx, n, methodWhere, &WhereRequest{Pid: int32(pid)}, &rep); err != nil {
		return false, 0, errno.New(errno.KindOf(err), "where", 0, "%s", reason(n, timeout, err))
	}
	return rep.GetExists(), id.Node(rep.GetMoved()), nil
}

func (l *Local) loads(ctx context.Context, c *api.Call, req api.ListLoads) error {
	nodes, err := l.scope("loads", req.Node, req.Local)
	if err != nil {
		return err
	}
	if req.Node == 0 && !req.Local {
		nodes = l.withoutDrained(nodes)
	}
	loads := l.Loads(ctx, nodes, nodeTimeout(req.Timeout))
	if req.Pick {
		l.picks.take(&loads, time.Now())
	}
	return c.Reply(loads)
}

// withoutDrained omits the other nodes that take no new work.
func (l *Local) withoutDrained(nodes []id.Node) []id.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n id.Node) bool {
		return n != l.cluster.Self() && l.Drained != nil && l.Drained(n)
	})
}

// Best picks the least loaded node for a new command. It returns false if no node has reported its load.
func (l *Local) Best(ctx context.Context) (id.Node, bool) {
	nodes, _ := l.scope("loads", 0, false) // fails only for a given node
	loads := l.Loads(ctx, l.withoutDrained(nodes), nodeTimeout(0))
	l.picks.take(&loads, time.Now())
	return loads.Best()
}

// Loads asks nodes for their loads and returns them in the order of their
// numbers; one that does not answer within timeout has Error set.
func (l *Local) Loads(ctx context.Context, nodes []id.Node, timeout time.Duration) api.Loads {
	out := make([]api.Load, len(nodes))
	each(ctx, nodes, timeout, func(ctx context.Context, i int, n id.Node) {
		got, err := l.loadOf(ctx, n)
		if err != nil {
			got = &api.Load{Node: n, Error: reason(n, timeout, err)}
		}
		out[i] = *got
	})
	slices.SortFunc(out, func(a, b api.Load) int { return cmp.Compare(a.Node, b.Node) })
	return api.Loads{Loads: out}
}

func (l *Local) loadOf(ctx context.Context, n id.Node) (*api.Load, error) {
	if n == l.cluster.Self() {
		return l.node.loadNow()
	}
	var m LoadMessage
	if err := l.cluster.Call(ctx, n, methodLoads, &LoadsRequest{}, &m); err != nil {
		return nil, err
	}
	return load(n, &m), nil
}
