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
// checks hold the claim of the name, so one of them sees the other's file.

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

// askOthers sends a request that changes nothing to all other nodes.
func (s *Server) askOthers(ctx context.Context, r *Request) (map[id.Node]*Reply, error) {
	replies, err := iod.All(s.host, func(n id.Node) (*Reply, error) {
		reply := &Reply{}
		return reply, s.host.Call(ctx, n, methodDo, r, reply)
	})
	if err != nil {
		return nil, unix.EIO
	}
	return replies, nil
}

// localElsewhere reports whether another node has a node-local file under a name, and whether a node runs an
// earlier release, which does not tell.
func (q request) localElsewhere(name string) (found, earlier bool, _ error) {
	replies, err := q.s.askOthers(q.ctx, &Request{Op: uint32(opLocalName), Name: []byte(name)})
	for _, reply := range replies {
		earlier = earlier || errors.Is(reply.err(), unix.ESTALE)
		found = found || reply.GetAttr() != nil
	}
	return found, earlier, err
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

// checkShared fails if a name cannot be given to a shared file. The caller has claimed it.
func (q request) checkShared(dir uint64, name string) error {
	if dir != fuse.Root {
		return nil
	}
	found, _, err := q.localElsewhere(name)
	if found {
		return unix.ENOTUNIQ
	}
	return err
}

// checkNewName is checkShared for an existing file, which may be node-local.
func (q request) checkNewName(node, dir uint64, name string) error {
	if dir != fuse.Root || homeOf(node) == 0 && !q.s.tmpfs.hasMark(node) {
		return nil
	}
	return q.checkShared(dir, name)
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
	theirs, release, err := q.claim(fuse.Root, name)
	if err != nil {
		return err
	}
	defer release()
	if homeOf(theirs.GetNode()) != 0 {
		return unix.ENOTUNIQ
	}
	if _, earlier, err := q.localElsewhere(name); err != nil || earlier && a.regular() {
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
