package names

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// The first byte of Answer.Value.
const (
	lacks = iota
	has
	makes
)

// Source gives a Table the names of this node.
type Source struct {
	// Local returns the value of a name if other nodes can use it.
	Local func(name string) (value []byte, ok bool)
	// List, if set, returns the names for which Local succeeds. While it fails, every lookup queries this node.
	List func() ([]string, error)
	// Dir, if set, replaces List. It is a directory in which any program can create names without a claim. This node
	// becomes a candidate for each of them shortly afterwards, whatever Local says.
	Dir string
	// Moves says that the table's users call Moved or Gave.
	Moves bool
	// Settle, if set, is called before another node learns of a name or its absence, and may delay or fail that.
	Settle func(context.Context) error
}

// Table is the names of one kind.
type Table struct {
	self   id.Node
	net    network
	method string
	source Source

	server          atomic.Pointer[indexServer] // nil unless this node has an index
	changed, urgent chan struct{}               // of capacity 1; they wake maintain

	mu       sync.Mutex
	record   *record // nil if the table uses no index
	claims   map[string]*claim
	versions [buckets]string             // this node's; see Moved
	listed   map[id.Node][]byte          // the last result of a round of List; replaced, never changed
	seen     [buckets]map[id.Node]string // those of other nodes; the maps do not change
}

// claim is this node's intent to create a name.
type claim struct {
	told bool          // other nodes hear of it
	over chan struct{} // closed at its end
}

// Found is the result of a lookup.
type Found struct {
	Node  id.Node // that has the name, or 0
	Value []byte  // from its Source.Local
	// Asked has the other nodes that may have the name in Source.Dir. It is empty if Node is this node.
	Asked []id.Node
}

// newTable makes a table and serves the other nodes. It uses an index if r is not nil.
func newTable(self id.Node, net network, kind string, source Source, r *record) *Table {
	t := &Table{self: self, net: net, method: "ssi.ipc.Names/" + kind, source: source, record: r,
		claims: map[string]*claim{}, changed: make(chan struct{}, 1), urgent: make(chan struct{}, 1)}
	if source.Moves { // a restart must not bring back the versions from before a move
		first := newVersion()
		for i := range t.versions {
			t.versions[i] = first
		}
	}
	net.Handle(t.method, ics.Unary(t.serve))
	if r != nil {
		net.Handle(t.method+listSuffix, ics.Unary(t.serveListing))
		net.Handle(t.method+indexSuffix, ics.Unary(func(ctx context.Context, r *Request) (*Candidates, error) {
			return t.serveIndex(ctx, net.Caller(ctx).Node, r)
		}))
	}
	return t
}

// serve answers another node's query.
func (t *Table) serve(ctx context.Context, q *Query) (*Answer, error) {
	from, name, answer := t.net.Caller(ctx), string(q.GetName()), &Answer{Value: []byte{lacks}}
	if err := t.awaitsEpoch(from.Epoch); err != nil { // this node's lookups would not yet find the caller's names
		return nil, err
	}
	t.withRecord(func(r *record) {
		if answer.Indexed = r.vouches(from.Epoch); !q.GetIndexed() {
			r.doubt(from.Node)
		}
	})
	t.mu.Lock() // before Local: a claim ends after the name is made
	if c := t.claims[name]; c != nil && c.told {
		answer.Value[0] = makes
	}
	t.mu.Unlock()
	if value, ok := t.source.Local(name); ok {
		answer.Value = append([]byte{has}, value...)
	} else {
		answer.Value = append(answer.Value, t.version(name)...) // last: it changes before the name goes
	}
	return answer, t.settle(ctx)
}

func (t *Table) settle(ctx context.Context) error {
	if t.source.Settle == nil {
		return nil
	}
	return t.source.Settle(ctx)
}

// Find looks for a name, on this node first.
func (t *Table) Find(ctx context.Context, name string) (Found, error) {
	found, _, err := t.lookUp(ctx, name, func(v iod.View) ([]iod.Member, bool, error) {
		return t.candidates(ctx, v, name, false)
	})
	return found, err
}

// inOneView repeats f while it returns errViewChanged. It fails if this node is declared dead meanwhile, because all
// other nodes then seem to be gone.
func (t *Table) inOneView(ctx context.Context, f func(iod.View) error) error {
	for _, before := t.net.Current(); ; {
		v, err := t.net.View(ctx)
		if err != nil {
			return err
		}
		err = f(v)
		if _, now := t.net.Current(); now != v.Own || before != 0 && now != before {
			return errno.New(errno.Fenced, "", t.self, "the node was declared dead during the request")
		} else if !errors.Is(err, errViewChanged) {
			return err
		}
	}
}

// lookUp queries the members that choose returns. rival is the lowest of them that claims a missing name, or 0.
func (t *Table) lookUp(ctx context.Context, name string,
	choose func(iod.View) (_ []iod.Member, indexed bool, _ error)) (found Found, rival id.Node, err error) {
	here := func() bool {
		value, ok := t.source.Local(name)
		if ok {
			found = Found{Node: t.self, Value: value}
		}
		return ok
	}
	if here() {
		return found, 0, nil
	}
	err = t.inOneView(ctx, func(v iod.View) error {
		for {
			own, known := t.version(name), t.knownVersions(name)
			members, indexed, err := choose(v)
			if err != nil {
				return err
			}
			answers, err := t.query(ctx, v, members, &Query{Name: []byte(name), Indexed: indexed})
			found, rival = evaluate(answers)
			found.Asked = nodesOf(members)
			switch {
			case found.Node != 0 || t.source.Moves && here():
				return nil
			case !t.isCurrent(v):
				return errViewChanged
			case err != nil || t.noteVersions(name, known, answers) && own == t.version(name):
				return err
			}
		}
	})
	if err != nil {
		return Found{}, 0, err
	}
	return found, rival, nil
}

// query sends a query to some members of v.
func (t *Table) query(ctx context.Context, v iod.View, members []iod.Member, q *Query) (map[id.Node]*Answer, error) {
	began := t.tick()
	answers, err := iod.Each(nodesOf(members), func(n id.Node) (*Answer, error) {
		answer := &Answer{}
		err := t.call(ctx, n, t.method, q, answer)
		if errno.Is(err, errno.NotFound) { // it has no names of this kind
			err = nil
		}
		return answer, err
	})
	t.withRecord(func(r *record) {
		for _, m := range members {
			if answers[m.Node].GetIndexed() {
				r.trust(v, m, began)
			}
		}
	})
	return answers, err
}

// evaluate returns the lowest node that has a name, and the lowest that claims it.
func evaluate(answers map[id.Node]*Answer) (found Found, rival id.Node) {
	for n, answer := range answers {
		switch value := answer.GetValue(); {
		case len(value) == 0:
		case value[0] == has && (found.Node == 0 || n < found.Node):
			found = Found{Node: n, Value: value[1:]}
		case value[0] == makes && (rival == 0 || n < rival):
			rival = n
		}
	}
	return found, rival
}

// Claim is Find for a caller that creates the name if it is missing. Unless it fails, no other Claim on any node
// reports the name as missing until release is called.
func (t *Table) Claim(ctx context.Context, name string) (found Found, release func(), err error) {
	c, err := t.begin(ctx, name)
	if err != nil {
		return found, nil, err
	}
	unhold := t.hold(name)
	release = func() {
		unhold()
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.claims, name)
		close(c.over)
	}
	for range retry.Until(ctx, 100*time.Microsecond, 20*time.Millisecond) {
		t.tell(c, true)
		var rival id.Node
		if found, rival, err = t.lookUp(ctx, name, func(v iod.View) ([]iod.Member, bool, error) {
			return t.candidates(ctx, v, name, true)
		}); err != nil {
			break
		}
		if found.Node != 0 || rival == 0 {
			return found, release, nil
		}
		t.tell(c, t.self < rival)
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
			if t.net.Abandoned(ctx) {
				return nil, errno.New(errno.Fenced, "", t.self, "the node has lost contact with the cluster")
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
