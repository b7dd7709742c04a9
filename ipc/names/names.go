// Package names finds the node that owns an IPC name, and ensures that only one node at a time creates a new name.
//
// The kernels' tables are the only record: a lookup asks every node whether it has the name. No state needs to survive
// a daemon restart, and a dead node's names disappear with it. To create a name, a node first starts reporting its
// intent in replies, and then queries the other nodes. If two nodes see each other's intent, the higher-numbered node
// backs off (Dekker's algorithm).
//
// Looking up a non-local name costs one call to every other node, in parallel, and more if the name is missing and
// names have moved (moves.go). These calls are the only goroutines.
//
// Table.mu is a leaf lock. The package must never assume that an unresponsive node does not have the name.
package names

import (
	"context"
	"maps"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// The first byte of an answer. The value of the name follows if the node has it, and otherwise a version.
const (
	lacks = iota
	has
	makes
)

// Table is the names of one kind.
type Table struct {
	// Settle, if set, is called before an answer is sent to another node, and may delay or fail it.
	Settle func(context.Context) error

	host   *iod.Host
	method string
	local  func(name string) (value []byte, ok bool)

	mu       sync.Mutex
	claims   map[string]*claim
	versions [buckets]string             // this node's; see Moved
	seen     [buckets]map[id.Node]string // those of other nodes, from the last query; the maps do not change
}

// claim is this node's wish to make a name.
type claim struct {
	told bool          // other nodes hear of it
	over chan struct{} // closed at its end
}

// Found is where a name is, and what that node tells of it. Node is 0 if it is nowhere.
type Found struct {
	Node  id.Node
	Value []byte
}

// New answers other nodes for a kind of names. local looks whether this node has one.
func New(h *iod.Host, kind string, local func(name string) (value []byte, ok bool)) *Table {
	t := &Table{host: h, method: "ssi.ipc.Names/" + kind, local: local, claims: map[string]*claim{}}
	h.Transport.Handle(t.method, ics.Unary(t.serve))
	return t
}

func (t *Table) serve(ctx context.Context, name *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
	answer, err := t.answer(ctx, name)
	if err == nil && t.Settle != nil {
		err = t.Settle(ctx)
	}
	return answer, err
}

func (t *Table) answer(_ context.Context, name *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
	t.mu.Lock() // first: a claim ends after the name is made
	c := t.claims[string(name.GetValue())]
	making := c != nil && c.told
	t.mu.Unlock()
	if value, ok := t.local(string(name.GetValue())); ok {
		return wrapperspb.Bytes(append([]byte{has}, value...)), nil
	}
	answer := append([]byte{lacks}, t.version(string(name.GetValue()))...) // last: it changes before the name goes
	if making {
		answer[0] = makes
	}
	return wrapperspb.Bytes(answer), nil
}

// Find looks for a name, on this node first.
func (t *Table) Find(ctx context.Context, name string) (Found, error) {
	found, _, err := t.ask(ctx, name)
	return found, err
}

// ask is Find, and the least other node that wants to make the name, or 0.
func (t *Table) ask(ctx context.Context, name string) (found Found, rival id.Node, err error) {
	seen := &t.seen[bucketOf(name)]
	t.mu.Lock()
	before := *seen
	t.mu.Unlock()
	for {
		now := map[id.Node]string{}
		if found, rival, err = t.query(ctx, name, now); err != nil || found.Node != 0 || maps.Equal(before, now) {
			return found, rival, err
		}
		t.mu.Lock()
		*seen, before = now, now
		t.mu.Unlock()
	}
}

// query is one round of ask. It stores the versions of the negative answers.
func (t *Table) query(ctx context.Context, name string,
	versions map[id.Node]string) (found Found, rival id.Node, err error) {
	if value, ok := t.local(name); ok {
		return Found{t.host.Self, value}, 0, nil
	}
	answers, err := iod.All(t.host, func(n id.Node) ([]byte, error) {
		var answer wrapperspb.BytesValue
		err := t.host.Call(ctx, n, t.method, wrapperspb.Bytes([]byte(name)), &answer)
		if errno.Is(err, errno.NotFound) { // it has no names of this kind
			err = nil
		}
		return answer.GetValue(), err
	})
	for n, answer := range answers {
		if len(answer) > 1 && answer[0] != has {
			versions[n] = string(answer[1:])
		}
		switch {
		case len(answer) == 0:
		case answer[0] == has && (found.Node == 0 || n < found.Node):
			found, err = Found{n, answer[1:]}, nil
		case answer[0] == makes && (rival == 0 || n < rival):
			rival = n
		}
	}
	return found, rival, err
}

// Claim is Find for who makes the name if it is nowhere. Without an error nobody else, on any node, is told that it
// is nowhere until release is called.
func (t *Table) Claim(ctx context.Context, name string) (found Found, release func(), err error) {
	c, err := t.begin(ctx, name)
	if err != nil {
		return found, nil, err
	}
	release = func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.claims, name)
		close(c.over)
	}
	for range retry.Until(ctx, 100*time.Microsecond, 20*time.Millisecond) {
		t.tell(c, true)
		var rival id.Node
		if found, rival, err = t.ask(ctx, name); err != nil {
			break
		}
		if found.Node != 0 || rival == 0 {
			return found, release, nil
		}
		t.tell(c, t.host.Self < rival)
	}
	release()
	if err == nil {
		err = context.Cause(ctx)
	}
	return found, nil, err
}

// begin waits for the claims of this node that came before.
func (t *Table) begin(ctx context.Context, name string) (*claim, error) {
	for {
		t.mu.Lock()
		c, taken := t.claims[name]
		if !taken {
			c = &claim{over: make(chan struct{})}
			t.claims[name] = c
		}
		if t.mu.Unlock(); !taken {
			return c, nil
		}
		select {
		case <-c.over:
		case <-time.After(time.Second):
			if t.host.Abandoned(ctx) {
				return nil, errno.New(errno.Fenced, "", t.host.Self, "the node has lost contact with the cluster")
			}
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func (t *Table) tell(c *claim, told bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c.told = told
}
