package devshm

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

// Services create names in the tmpfs without asking, and several nodes may have the same node-local name. For user
// programs a name in the root is either shared or node-local: whichever comes second fails with ENOTUNIQ. Both
// checks hold the claim of the name, so one of them sees the other's file. A node-local name counts from its first
// check, or from the moment when the index of package names has learned of it.

// opLocalName is the Request for the mode of a node-local name in the root.
const opLocalName = opShare + 16

// maxChecked is how many node-local names are remembered as free of conflicts.
const maxChecked = 1 << 12

// checked records that the nodes with these lives had no shared file with the name of a node-local one. They cannot
// create one while that exists.
type checked struct {
	node  uint64
	lives []context.Context
}

// asker returns a function that sends a request that changes nothing to a node.
func (s *Server) asker(ctx context.Context, r *Request) func(id.Node) (*Reply, error) {
	return func(n id.Node) (*Reply, error) {
		reply := &Reply{}
		return reply, s.host.Call(ctx, n, methodDo, r, reply)
	}
}

// askOthers sends such a request to all other nodes.
func (s *Server) askOthers(ctx context.Context, r *Request) (map[id.Node]*Reply, error) {
	replies, err := iod.All(s.host, s.asker(ctx, r))
	if err != nil {
		return nil, unix.EIO
	}
	return replies, nil
}

// localElsewhere reports whether another node has a node-local file under a name, and whether a node runs an
// earlier release, which does not tell.
func (q request) localElsewhere(c claimed) (found, earlier bool, _ error) {
	if len(c.others) == 0 {
		return false, false, nil
	}
	r := &Request{Op: uint32(opLocalName), Name: []byte(c.name)}
	replies, err := iod.Among(q.s.host, c.others, q.s.asker(q.ctx, r))
	if err != nil {
		return false, false, unix.EIO
	}
	for _, reply := range replies {
		earlier = earlier || errors.Is(reply.err(), unix.ESTALE)
		found = found || reply.GetAttr() != nil
	}
	return found, earlier, nil
}

// serveLocalName answers opLocalName.
func (s *Server) serveLocalName(name string) *Reply {
	if s.serves.Err() == nil && plain(name) {
		if a, local, _ := s.tmpfs.classify(fuse.Root, name); local {
			return &Reply{Attr: &Attr{Mode: a.GetMode()}}
		}
	}
	return &Reply{}
}

// checkShared fails if a name cannot be given to a shared file.
func (q request) checkShared(c claimed) error {
	found, _, err := q.localElsewhere(c)
	if found {
		return unix.ENOTUNIQ
	}
	return err
}

// checkNewName is checkShared for an existing file, which may be node-local.
func (q request) checkNewName(node uint64, c claimed) error {
	if len(c.others) == 0 || homeOf(node) == 0 && !q.s.tmpfs.hasMark(node) {
		return nil
	}
	return q.checkShared(c)
}

func (t *tmpfs) hasMark(node uint64) (has bool) {
	_ = t.with(node, func(fd int) error { has = marked(fd); return nil }) // a file that is gone has none
	return has
}

// classify is lookup, and reports whether the file is a node-local file in the root.
func (t *tmpfs) classify(dir uint64, name string) (found *Attr, local bool, err error) {
	t.creating.RLock()
	defer t.creating.RUnlock()
	err = t.named(dir, name, func(fd int, a *Attr) error {
		found, local = a, dir == fuse.Root && !marked(fd)
		return nil
	})
	return found, local, err
}

// findHere returns the file of a name in this node's root, unless it would hide a shared one.
func (q request) findHere(name string) (*Attr, error) {
	a, local, err := q.s.tmpfs.classify(fuse.Root, name)
	if q.s.replacements.await(q.ctx, q.Detach) != nil {
		return nil, unix.EIO
	}
	if local {
		err = q.checkLocal(name, a)
	}
	return a, err
}

// checkLocal fails if a node-local file in the root would hide a shared one.
func (q request) checkLocal(name string, a *Attr) error {
	s, now := q.s, checked{node: a.GetNode(), lives: q.s.otherLives()}
	s.mu.Lock()
	last := s.checked[name]
	s.mu.Unlock()
	if last.node == now.node &&
		!slices.ContainsFunc(now.lives, func(l context.Context) bool { return !slices.Contains(last.lives, l) }) {
		return nil
	}
	c, err := q.claim(fuse.Root, name)
	if err != nil {
		return err
	}
	defer c.release()
	if homeOf(c.shared.GetNode()) != 0 {
		return unix.ENOTUNIQ
	}
	if _, earlier, err := q.localElsewhere(c); err != nil || earlier && a.regular() {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.checked) >= maxChecked {
		clear(s.checked)
	}
	s.checked[name] = now
	return nil
}
