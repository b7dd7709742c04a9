package names

import (
	"context"
	"errors"
	"sync"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// indexServer is the index of one epoch.
type indexServer struct {
	epoch   id.Epoch
	listing chan struct{} // of capacity 1; held while listings are fetched, so that they are applied in order

	mu    sync.Mutex
	index index
}

// indexNode returns the node that keeps the index.
func indexNode(v iod.View) id.Node { return v.Members[0].Node }

// awaitsEpoch fails while this node has not reached an epoch. The caller repeats its request.
func (t *Table) awaitsEpoch(epoch id.Epoch) error {
	if own, _ := t.net.Current(); own < epoch {
		return errno.New(errno.Unavailable, "", t.self, "epoch %d has not arrived", epoch)
	}
	return nil
}

// serverFor returns the index of an epoch. Unless create is set, that is nil if no lookup has needed it yet.
func (t *Table) serverFor(ctx context.Context, epoch id.Epoch, create bool) (*indexServer, error) {
	stale := func(own id.Epoch) error {
		return errno.New(errno.Stale, "", t.self, "the request is for epoch %d, and the node is at %d", epoch, own)
	}
	if own, _ := t.net.Current(); own != epoch {
		return nil, stale(own)
	}
	before := t.server.Load()
	if before != nil && before.epoch == epoch {
		return before, nil
	} else if !create {
		return nil, nil
	}
	v, err := t.net.View(ctx)
	if err != nil {
		return nil, err
	} else if v.Epoch != epoch || indexNode(v) != t.self {
		return nil, stale(v.Epoch)
	}
	s := &indexServer{epoch: epoch, listing: make(chan struct{}, 1), index: newIndex(nodesOf(v.Members))}
	if !t.server.CompareAndSwap(before, s) {
		return t.serverFor(ctx, epoch, create)
	}
	return s, nil
}

// serveIndex executes a request of a node, which may be this one.
func (t *Table) serveIndex(ctx context.Context, from id.Node, r *Request) (*Candidates, error) {
	find := decodeKeys(r.GetFind())
	s, err := t.serverFor(ctx, id.Epoch(r.GetEpoch()), len(find) > 0)
	if s == nil { // the listings of a later index include the changes
		return &Candidates{}, err
	}
	relist := id.Node(r.GetRelist())
	if s.index[from] == nil || relist != 0 && s.index[relist] == nil { // the set of nodes is constant
		return nil, errno.New(errno.Stale, "", t.self, "the request names a node that is not a member")
	}
	if relist != 0 {
		err = t.fetch(ctx, s, func() []id.Node { return []id.Node{relist} })
	} else if len(find) > 0 && len(s.missing()) > 0 {
		err = t.fetch(ctx, s, s.missing)
	}
	if err != nil {
		return nil, errno.New(errno.Unavailable, "", t.self, "list the IPC names of the members: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	own, reply := s.index[from], &Candidates{}
	own.remove(decodeKeys(r.GetRemove()), stamp(r.GetStamp()))
	own.add(decodeKeys(r.GetAdd()), stamp(r.GetStamp()))
	if reply.Unlisted = own.fetched && own.unlisted(); len(find) > 0 {
		reply.Nodes = s.index.candidates(find[0], from)
	}
	return reply, nil
}

func (s *indexServer) missing() []id.Node {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.index.missing()
}

// fetch gets the listings of some nodes.
func (t *Table) fetch(ctx context.Context, s *indexServer, nodes func() []id.Node) error {
	select {
	case s.listing <- struct{}{}:
		defer func() { <-s.listing }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	_, err := iod.Each(nodes(), func(n id.Node) (none struct{}, err error) {
		l, r := &Listing{}, &Request{Epoch: uint64(s.epoch)}
		if n == t.self {
			l, err = t.serveListing(ctx, r)
		} else {
			err = t.call(ctx, n, t.method+listSuffix, r, l)
		}
		if errors.Is(err, iod.ErrGone) { // Each would omit the node
			return none, errViewChanged
		} else if err != nil && !errno.Is(err, errno.NotFound) { // NotFound: it has no index, and stays unlisted
			return none, err
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.index[n].replace(l)
		return none, nil
	})
	return err
}

// call is like iod.Host.Call.
func (t *Table) call(ctx context.Context, n id.Node, method string, req, reply proto.Message) error {
	return t.net.Try(ctx, n, func(ctx context.Context) error { return t.net.Send(ctx, n, method, req, reply) })
}

// dropOldIndex frees the index of an earlier epoch.
func (t *Table) dropOldIndex() {
	s := t.server.Load()
	if epoch, _ := t.net.Current(); s != nil && s.epoch != epoch {
		t.server.CompareAndSwap(s, nil)
	}
}

func nodesOf(members []iod.Member) []id.Node {
	nodes := make([]id.Node, len(members))
	for i, m := range members {
		nodes[i] = m.Node
	}
	return nodes
}
