package devshm

import (
	"cmp"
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

// has is names.Source.Local.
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
	if a != nil && a.GetNode() != fuse.Root {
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
	if told == fuse.Root {
		return told
	}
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
	for high := range uint64(foreignBit >> homeShift) { // the bits of the generation that the ID lacks
		node = high<<homeShift | told&(1<<homeShift-1)
		if a, err := s.tmpfs.stat(node); err == nil && is(node) {
			s.tell(a)
			return node
		}
	}
	return 0
}

// belowRoot is added to the operation of a Request that names a directory other than the root. Release e6d5524d, to
// which a home may have been downgraded, would apply it to the root.
const belowRoot = 1 << 17

// forWire returns a request as it is sent to another node.
func forWire(r *Request) *Request {
	op := fuse.Op(r.GetOp())
	if r.GetNode2() > fuse.Root ||
		r.GetNode() > fuse.Root && (op == fuse.Readdir || op == fuse.Unlink || op == fuse.Rename) {
		r = proto.CloneOf(r)
		r.Op |= belowRoot
	}
	return r
}

func failure(err error) *Reply { return &Reply{Errno: uint32(sys.Errno(err))} }

// serve does a request of another node.
func (s *Server) serve(ctx context.Context, r *Request) (*Reply, error) {
	r.Op &^= belowRoot
	op, from := fuse.Op(r.GetOp()), ics.Caller(ctx).Node
	switch {
	case op == opLocalName:
		return s.serveLocalName(string(r.GetName())), nil
	case s.serves.Err() != nil:
		return failure(unix.ESTALE), nil
	case op == opGrown && homeOf(r.GetNode()) == from:
		defer s.noteResized(r.GetNode())
		return failure(s.raiseSize(ctx, r.GetNode(), r.GetSize())), nil
	case op == opOutcome:
		return s.serveOutcome(r.GetOrigin()), nil
	case op == opSettle:
		return &Reply{}, s.settle(ctx, r.GetEpoch())
	case op == opCopies:
		return s.serveCopies(string(r.GetData())), nil
	case op == opMoved:
		return &Reply{}, s.serveMoved(ctx, r)
	case op == opRemoved:
		return &Reply{}, s.serveRemoved(ctx, r)
	case op == fuse.Unlink || op == fuse.Rename:
		if earlier, err := s.tmpfs.outcomes.find(r.GetOrigin()); earlier != nil || err != nil {
			return failure(err), s.replacements.await(ctx, func() {})
		}
	}
	if err := s.resolve(r); err != nil {
		return failure(err), nil
	}
	if err := s.excludeMappers(ctx, op, r.GetNode()); err != nil {
		return failure(s.errnoFor(op, r.GetNode(), ioError(err))), nil
	}
	if op == fuse.Open || op == opShare {
		done, err := s.departures.admit(ctx, func() {}, subject{node: r.GetNode()})
		if err != nil {
			return failure(err), nil
		}
		defer done()
	}
	switch node, life := r.GetNode(), s.host.Life(from); op {
	case opShare:
		return failure(s.share(node)), nil
	case fuse.Readdir:
		return s.serveList(r), s.replacements.await(ctx, func() {})
	case fuse.Create, fuse.Tmpfile, fuse.Mknod, fuse.Mkdir, fuse.Symlink:
		return s.serveCreate(life, from, r), nil
	case fuse.Unlink, fuse.Rename, fuse.Link:
		return s.serveNameChange(ctx, from, r), nil
	case fuse.Getlk, fuse.Setlk, fuse.Setlkw, opListLocks, opInterrupt, opReserve:
		limited, cancel := context.WithTimeout(ctx, lockWaitTime)
		defer cancel()
		return s.serveLock(limited, from, r, func() {}), nil
	case fuse.Release:
		s.held.removeOther(life, node)
		return &Reply{}, nil
	case fuse.Open:
		if err := s.admitOpen(node, r.GetFlags()); err != nil {
			return failure(err), nil
		}
		if err := s.held.hold(node, func() (*os.File, error) { return s.tmpfs.open(node) },
			func(f *file) { s.held.addOther(life, node, f) }); err != nil {
			return failure(err), nil
		}
		r.Op = uint32(fuse.Getattr) // the file may have grown since the lookup
	}
	reply := s.execute(ctx, from, r, func() {})
	s.tell(reply.GetAttr())
	return reply, nil
}

// resolve checks the names in another node's request, and replaces its IDs with this node's.
func (s *Server) resolve(r *Request) error {
	r.Node, r.Node2 = s.own(cmp.Or(r.GetNode(), fuse.Root)), s.own(cmp.Or(r.GetNode2(), fuse.Root))
	if r.GetNode() == 0 || r.GetNode2() == 0 {
		return unix.ESTALE
	}
	name, name2, valid := plain(string(r.GetName())), plain(string(r.GetName2())), r.GetNode() != fuse.Root
	switch fuse.Op(r.GetOp()) {
	case fuse.Readdir:
		valid = true
	case fuse.Unlink, opWhiteout:
		valid = name
	case fuse.Rename:
		valid = name && name2
	case fuse.Link:
		valid = valid && name2
	case fuse.Lookup, fuse.Create, fuse.Mknod, fuse.Mkdir, fuse.Symlink:
		valid = valid && name
	case fuse.Tmpfile:
		r.Name, valid = nil, true // in the root for a file that moves here
	}
	if !valid {
		return unix.EINVAL
	}
	return nil
}

// serveNameChange executes another node's Unlink, Rename or Link.
func (s *Server) serveNameChange(ctx context.Context, from id.Node, r *Request) *Reply {
	op, name := fuse.Op(r.GetOp()), string(r.GetName())
	a, local, err := &Attr{Node: r.GetNode()}, false, error(nil)
	if op != fuse.Link {
		if a, local, err = s.tmpfs.classify(r.GetNode(), name); local || err != nil {
			return failure(cmp.Or[error](err, unix.ENOENT))
		}
	}
	if op != fuse.Unlink && r.GetNode2() == fuse.Root {
		release, err := s.names.Receive(ctx, string(r.GetName2()))
		if err != nil {
			return failure(unix.EIO)
		}
		defer release()
	}
	if r.GetNode() == fuse.Root {
		s.names.Moved(name) // the caller may have given the name to another node's file
	}
	if op != fuse.Unlink {
		if _, local, _ = s.tmpfs.classify(r.GetNode2(), string(r.GetName2())); local {
			return failure(unix.EEXIST) // the caller's kernel knows nothing of that file
		}
		if !s.tmpfs.hasMark(a.GetNode()) { // a service has created it in a shared directory
			if err := s.tmpfs.with(a.GetNode(), func(fd int) error { return setMark(fd, s.host.Self) }); err != nil {
				return failure(err)
			}
		}
	}
	reply := s.execute(ctx, from, r, func() {})
	switch s.tell(reply.GetAttr()); {
	case reply.err() != nil:
	case op == fuse.Unlink:
		s.forgetName(r.GetNode(), r.GetName())
	case op == fuse.Rename && a.kind() != unix.S_IFDIR: // a directory would lose its path
		s.forgetName(r.GetNode(), r.GetName())
		s.forgetName(r.GetNode2(), r.GetName2())
	}
	return reply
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
	done, err := s.admitChange(ctx, r, blocking)
	if err != nil {
		return failure(err)
	}
	defer done()
	switch fuse.Op(r.GetOp()) {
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
	case fuse.Readlink:
		reply.Data, err = s.tmpfs.readlink(node)
	case opPath:
		var path string
		path, err = s.tmpfs.path(node)
		reply.Data = []byte(path)
	case opWhiteout:
		_, err = s.tmpfs.createSpecial(from, r, true)
	case fuse.Lookup, fuse.Unlink, fuse.Rename, fuse.Link:
		reply.Attr, err = s.useName(ctx, r, blocking)
	default:
		err = unix.ENOSYS
	}
	reply.Errno = uint32(s.errnoFor(fuse.Op(r.GetOp()), node, err))
	return reply
}

// useName executes a Lookup, Unlink, Rename or Link.
func (s *Server) useName(ctx context.Context, r *Request, blocking func()) (a *Attr, err error) {
	switch op := fuse.Op(r.GetOp()); {
	case op == fuse.Lookup:
		a, _, err = s.tmpfs.classify(r.GetNode(), string(r.GetName()))
	case op == fuse.Unlink && r.GetOnly() != 0: // two homes must not wait for each other's replacements
		return nil, s.unlink(r)
	case op == fuse.Unlink:
		err = s.unlink(r)
	case r.GetReplaced() != 0:
		return nil, s.replace(ctx, r, blocking)
	default:
		if err = s.giveName(r); err == nil && op == fuse.Link {
			a, err = s.tmpfs.stat(r.GetNode())
		}
	}
	if s.replacements.await(ctx, blocking) != nil {
		return nil, unix.EIO
	}
	return a, err
}

// unlink executes an Unlink.
func (s *Server) unlink(r *Request) error {
	dir, name, self := r.GetNode(), string(r.GetName()), s.host.Self
	if r.GetOnly() != 0 && foreign(self, r.GetOnly()) != foreign(self, s.tmpfs.nodeNamed(dir, name)) {
		return unix.ENOENT
	}
	s.pin(dir, name)
	s.tmpfs.creating.RLock()
	defer s.tmpfs.creating.RUnlock()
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
	s.tmpfs.creating.RLock()
	defer s.tmpfs.creating.RUnlock()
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
