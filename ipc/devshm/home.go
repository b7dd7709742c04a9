package devshm

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/sys"
)

// maxTold is how many files are remembered of which other nodes were told; the rest is searched for.
const maxTold = 1 << 16

// has is for names.New.
func (s *Server) has(name string) ([]byte, bool) {
	if s.absent() || !plain(name) {
		return nil, false
	}
	a := s.tmpfs.shared(name)
	if a == nil {
		return nil, false
	}
	b, err := proto.Marshal(s.tell(a))
	return b, err == nil
}

// plain reports whether a name that another node has sent is one in a directory.
func plain(name string) bool {
	return name != "" && name != "." && name != ".." && !strings.Contains(name, "/")
}

// tell makes of the attributes of a file what other nodes are told.
func (s *Server) tell(a *Attr) *Attr {
	if a != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.told) >= maxTold {
			clear(s.told)
		}
		s.told[foreign(s.host.Self, a.GetNode())] = a.GetNode()
		a.Node = foreign(s.host.Self, a.GetNode())
	}
	return a
}

// own is the ID here of what another node was told, or 0.
func (s *Server) own(told uint64) uint64 {
	s.mu.Lock()
	node := s.told[told]
	s.mu.Unlock()
	is := func(node uint64) bool { return foreign(s.host.Self, node) == told }
	if node == 0 {
		node = s.held.find(is)
	}
	if node != 0 {
		return node
	}
	_ = s.listShared() // an earlier role has told it
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.told[told]
}

func (s *Server) listShared() (all []*Name) {
	names, _ := s.tmpfs.names(fuse.Root)
	for _, name := range names {
		if a := s.tmpfs.shared(name); a != nil {
			all = append(all, &Name{Name: []byte(name), Attr: s.tell(a)})
		}
	}
	return all
}

// serve does a request of another node.
func (s *Server) serve(ctx context.Context, r *Request) (*Reply, error) {
	op, life := fuse.Op(r.GetOp()), s.host.Life(ics.Caller(ctx).Node)
	fail := func(e error) (*Reply, error) { return &Reply{Errno: uint32(sys.Errno(e))}, nil }
	switch {
	case op == opLocalName:
		return s.serveLocalName(string(r.GetName())), nil
	case s.serves.Err() != nil:
		return fail(unix.ESTALE)
	case op == opGrown && homeOf(r.GetNode()) == ics.Caller(ctx).Node:
		defer s.noteResized(r.GetNode())
		return fail(s.raiseSize(ctx, r.GetNode(), r.GetSize()))
	case op == fuse.Readdir:
		return pageOf(s.listShared(), r), nil
	case op == opOutcome:
		return s.serveOutcome(r.GetOrigin()), nil
	case op == opSettle:
		return &Reply{}, s.settle(ctx, r.GetEpoch())
	case (op == fuse.Rename || op == fuse.Link) && !plain(string(r.GetName2())):
		return fail(unix.EINVAL)
	case op == fuse.Unlink || op == fuse.Rename:
		if earlier, err := s.tmpfs.outcomes.find(r.GetOrigin()); earlier != nil || err != nil {
			return fail(err)
		}
		if !plain(string(r.GetName())) || s.tmpfs.shared(string(r.GetName())) == nil {
			return fail(unix.ENOENT)
		}
		r.Node = fuse.Root
		s.names.Moved(string(r.GetName())) // the caller may have given the name to another node's file
		defer s.forgetName(string(r.GetName()))
	default:
		if r.Node = s.own(r.GetNode()); r.GetNode() == 0 {
			return fail(unix.ESTALE)
		}
	}
	if r.Node2 = fuse.Root; op == fuse.Rename {
		if _, err := s.tmpfs.lookup(fuse.Root, string(r.GetName2())); err == nil &&
			s.tmpfs.shared(string(r.GetName2())) == nil {
			return fail(unix.EEXIST) // it is this node's own, of which the caller's kernel knows nothing
		}
		defer s.forgetName(string(r.GetName2()))
	}
	if s.excludeMappers(ctx, op, r.GetNode()) != nil {
		return fail(unix.EIO)
	}
	switch node := r.GetNode(); op {
	case opShare:
		return fail(s.share(node))
	case fuse.Getlk, fuse.Setlk, fuse.Setlkw, opListLocks, opInterrupt, opReserve:
		limited, cancel := context.WithTimeout(ctx, lockWaitTime)
		defer cancel()
		return s.serveLock(limited, ics.Caller(ctx).Node, r, func() {}), nil
	case fuse.Release:
		s.held.removeOther(life, node)
		return &Reply{}, nil
	case fuse.Open:
		if err := s.held.hold(node, func() (*os.File, error) { return s.tmpfs.open(node) },
			func(f *file) { s.held.addOther(life, node, f) }); err != nil {
			return fail(err)
		}
		r.Op = uint32(fuse.Getattr) // the file may have grown since the lookup
	}
	reply := s.execute(ctx, ics.Caller(ctx).Node, r, func() {})
	s.tell(reply.GetAttr())
	return reply, nil
}

// findOpeners asks which of the files of an earlier role the other nodes have open. Each counts as open there until
// the answer, so that no Release is overtaken.
func (s *Server) findOpeners(ctx context.Context) {
	if len(s.held.adopted) == 0 {
		return
	}
	var all Files
	for _, node := range s.held.adopted {
		all.Nodes = append(all.Nodes, foreign(s.host.Self, node))
	}
	_, _ = iod.All(s.host, func(n id.Node) (none struct{}, _ error) {
		life := s.host.Life(n)
		for _, node := range s.held.adopted {
			s.held.change(node, func(f *file) { s.held.addOther(life, node, f) })
		}
		var open Files
		err := s.host.Call(ctx, n, methodOpen, &all, &open)
		for _, node := range s.held.adopted {
			if (err == nil || errors.Is(err, iod.ErrAbsent)) &&
				!slices.Contains(open.GetNodes(), foreign(s.host.Self, node)) {
				s.held.removeOther(life, node)
			}
		}
		return none, err
	})
	for _, node := range s.held.adopted {
		s.held.change(node, func(f *file) { f.adopted = false })
	}
}

// openHere serves the method Open. What an earlier role has opened only the kernel knows.
func (s *Server) openHere(_ context.Context, all *Files) (*Files, error) {
	all.Nodes = slices.DeleteFunc(all.GetNodes(), func(node uint64) bool {
		return s.count(node, 0) == 0 && (!s.adopted || s.serves.Err() != nil || !s.conn.Knows(node))
	})
	return all, nil
}

// execute does a request of node from about a file of this node. See modify for blocking.
func (s *Server) execute(ctx context.Context, from id.Node, r *Request, blocking func()) *Reply {
	reply, node := &Reply{}, r.GetNode()
	var err error
	switch op := fuse.Op(r.GetOp()); op {
	case fuse.Getattr:
		// The pages of a shared file may be elsewhere, and tar(1) does not read a file without blocks.
		shared := s.hasObject(node)
		if reply.Attr, err = s.tmpfs.stat(node); err == nil && (shared || s.hasObject(node)) {
			reply.Attr.Blocks = max(reply.GetAttr().GetBlocks(), (reply.GetAttr().GetSize()+511)/512)
		}
	case fuse.Setattr:
		if r.GetFlags()&fuse.SetSize != 0 {
			err = s.modify(ctx, from, r, reply, blocking)
		}
		if err == nil {
			err = s.tmpfs.with(node, func(fd int) error { return change(fd, r.GetFlags(), r.GetAttr()) })
		}
		if err == nil {
			reply.Attr, err = s.tmpfs.stat(node)
		}
	case fuse.Write, fuse.Fallocate:
		err = s.modify(ctx, from, r, reply, blocking)
	case fuse.Read, fuse.Lseek:
		err = s.content(ctx, r, reply)
	case fuse.Getxattr, fuse.Listxattr, fuse.Setxattr, fuse.Removexattr:
		reply.Data, err = s.serveXattr(r)
	case fuse.Ioctl:
		reply.Data, err = s.serveFlags(r)
	case fuse.Unlink:
		err = s.unlink(r)
	case fuse.Rename, fuse.Link:
		err = s.giveName(r)
		if err == nil && op == fuse.Link {
			reply.Attr, err = s.tmpfs.stat(node)
		}
	default:
		err = unix.ENOSYS
	}
	reply.Errno = uint32(sys.Errno(err))
	return reply
}

// unlink executes an Unlink.
func (s *Server) unlink(r *Request) error {
	dir, name, self := r.GetNode(), string(r.GetName()), s.host.Self
	if r.GetOnly() != 0 && foreign(self, r.GetOnly()) != foreign(self, s.tmpfs.nodeNamed(dir, name)) {
		return unix.ENOENT
	}
	s.pin(dir, name)
	return s.tmpfs.changeName(r.GetOrigin(), dir, name, 0, func() error {
		return s.tmpfs.with(dir, func(fd int) error { return unix.Unlinkat(fd, name, int(r.GetFlags())) })
	})
}

// giveName executes a Rename or a Link.
func (s *Server) giveName(r *Request) error {
	name, name2, file := string(r.GetName()), string(r.GetName2()), r.GetNode()
	renames := fuse.Op(r.GetOp()) == fuse.Rename
	if renames {
		s.pin(r.GetNode2(), name2)
		file = s.tmpfs.nodeNamed(r.GetNode(), name)
	}
	return s.tmpfs.changeName(r.GetOrigin(), r.GetNode2(), name2, file, func() error {
		return s.tmpfs.with(r.GetNode(), func(from int) error {
			return s.tmpfs.with(r.GetNode2(), func(to int) error {
				if renames {
					return unix.Renameat2(from, name, to, name2, uint(r.GetFlags()))
				}
				return unix.Linkat(from, "", to, name2, unix.AT_EMPTY_PATH)
			})
		})
	})
}

// pin keeps a file that is about to lose its last name: without one it has no handle.
func (s *Server) pin(dir uint64, name string) {
	_ = s.tmpfs.named(dir, name, func(fd int, a *Attr) error {
		if a.GetLinks() == 1 || a.GetMode()&unix.S_IFMT == unix.S_IFDIR {
			s.held.pin(a.GetNode(), func() (*os.File, error) {
				if a.regular() {
					return reopen(fd)
				}
				return os.OpenFile(pathOf(fd), unix.O_PATH, 0)
			})
		}
		return nil
	})
}

// forgetName has the kernel forget a name that another node has changed, and so the file if nobody uses it.
func (s *Server) forgetName(name string) {
	select {
	case s.changed <- name:
	default: // it does so when it looks again
	}
}
