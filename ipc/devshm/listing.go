package devshm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

const (
	// namesPerReply keeps a list of names below ics.MaxMessage.
	namesPerReply = 8192
	// allTypes is the flag of a Readdir whose sender can use more than regular files, unlike release e6d5524d.
	allTypes = 1
)

// list serves an open directory, as it was when its beginning was read.
func (q request) list() error {
	s := q.s
	s.mu.Lock()
	switch q.Op {
	case fuse.Opendir:
		defer s.mu.Unlock()
		q.Opened(fuse.Opened{Handle: s.newHandle()})
		return nil
	case fuse.Releasedir:
		defer s.mu.Unlock()
		delete(s.listings, q.CloseIn().Handle)
		return nil
	}
	in := q.IO()
	all := s.listings[in.Handle]
	s.mu.Unlock()
	if all == nil || in.Offset == 0 {
		var err error
		if all, err = q.listing(); err != nil {
			return err
		}
		s.mu.Lock()
		s.listings[in.Handle] = all
		s.mu.Unlock()
	}
	l := q.Listing()
	for i := in.Offset; i < uint64(len(all)); i++ {
		a := all[i].GetAttr()
		if !l.Add(&fuse.Dirent{Name: string(all[i].GetName()), Node: s.inode(a.GetNode()), Off: i + 1,
			Type: a.GetMode() & unix.S_IFMT}, nil) {
			break
		}
	}
	l.Send()
	return nil
}

// listing returns the names in the request's directory.
func (q request) listing() ([]*Name, error) {
	q.Detach()
	read := q.s.readRoot
	if q.Node != fuse.Root {
		read = func(ctx context.Context) (*Reply, error) { return q.s.readDir(ctx, homeOf(q.Node), q.Node) }
	}
	dir, err := read(q.ctx)
	if errors.Is(err, iod.ErrGone) {
		return nil, unix.ESTALE
	} else if err != nil {
		return nil, unix.EIO
	}
	all := dir.GetNames()
	slices.SortStableFunc(all, func(a, b *Name) int { return bytes.Compare(a.GetName(), b.GetName()) })
	all = slices.CompactFunc(all, func(a, b *Name) bool { return bytes.Equal(a.GetName(), b.GetName()) })
	dots := []*Name{{Name: []byte("."), Attr: &Attr{Node: q.Node, Mode: unix.S_IFDIR}},
		{Name: []byte(".."), Attr: &Attr{Node: dir.GetAttr().GetNode(), Mode: unix.S_IFDIR}}}
	return append(dots, all...), dir.err()
}

// readRoot returns the names in this node's root, and the shared ones of all other nodes. A name can occur more than
// once; the first is the best.
func (s *Server) readRoot(ctx context.Context) (root *Reply, err error) {
	err = s.names.List(func() (map[id.Node][]byte, error) {
		earlier := root.GetNames()
		if root, err = s.readDir(ctx, 0, fuse.Root); err != nil {
			return nil, err
		}
		theirs, err := s.otherRoots(ctx)
		versions := map[id.Node][]byte{}
		for n, reply := range theirs {
			root.Names, versions[n] = append(root.Names, reply.GetNames()...), reply.GetData()
		}
		root.Names = append(root.Names, earlier...)
		return versions, err
	})
	return root, err
}

// namesElsewhere returns the shared names in the roots of all other nodes.
func (s *Server) namesElsewhere(ctx context.Context) (all []*Name, _ error) {
	roots, err := s.otherRoots(ctx)
	for _, root := range roots {
		all = append(all, root.GetNames()...)
	}
	return all, err
}

// otherRoots reads the roots of all other nodes. An error number in a reply means that its node shares no /dev/shm.
func (s *Server) otherRoots(ctx context.Context) (map[id.Node]*Reply, error) {
	return iod.All(s.host, func(n id.Node) (*Reply, error) {
		reply, err := s.readDir(ctx, n, fuse.Root)
		return reply, unlessUnsupported(err)
	})
}

// readDir is tmpfs.list at a home node (0 for this one). An earlier release sends all names in its first reply.
func (s *Server) readDir(ctx context.Context, home id.Node, dir uint64) (*Reply, error) {
	if home == 0 {
		return s.tmpfs.list(dir), s.replacements.await(ctx, func() {})
	}
	r := forWire(&Request{Op: uint32(fuse.Readdir), Node: dir, Flags: allTypes, Size: namesPerReply})
	for all := []*Name(nil); ; r.Name = all[len(all)-1].GetName() {
		reply := &Reply{}
		err := s.host.Call(ctx, home, methodDo, r, reply)
		if all = append(all, reply.GetNames()...); err != nil || reply.GetCount() == 0 || len(reply.GetNames()) == 0 {
			reply.Names = all
			return reply, err
		}
	}
}

// list returns the names in a directory, and the directory above it as Attr.
func (t *tmpfs) list(dir uint64) *Reply {
	names, err := t.names(dir)
	parent, unknown := t.parent(dir)
	if err = cmp.Or(err, unknown); err != nil {
		return failure(err)
	}
	reply := &Reply{Attr: &Attr{Node: parent}}
	for _, name := range names {
		if a, err := t.lookup(dir, name); err == nil {
			a = &Attr{Node: a.GetNode(), Mode: a.GetMode()}
			reply.Names = append(reply.Names, &Name{Name: []byte(name), Attr: a})
		}
	}
	return reply
}

// listShared returns the shared names in this node's root, with the IDs that other nodes use.
func (s *Server) listShared(regularOnly bool) (all []*Name) {
	names, _ := s.tmpfs.names(fuse.Root)
	for _, name := range names {
		if a := s.tmpfs.shared(name); a != nil && (a.regular() || !regularOnly) {
			all = append(all, &Name{Name: []byte(name), Attr: s.tell(a)})
		}
	}
	return all
}

// serveList answers another node's Readdir.
func (s *Server) serveList(r *Request) *Reply {
	if r.GetNode() == fuse.Root {
		page := pageOf(s.listShared(r.GetFlags()&allTypes == 0), r)
		page.Data = s.names.Versions()
		return page
	}
	dir := s.tmpfs.list(r.GetNode())
	page := pageOf(dir.GetNames(), r)
	page.Errno, page.Attr = dir.GetErrno(), s.tell(dir.GetAttr())
	for _, n := range page.GetNames() {
		s.tell(n.GetAttr())
	}
	return page
}

// pageOf answers Readdir with the first r.Size names after r.Name, or all if r.Size is 0. Count is how many remain.
func pageOf(all []*Name, r *Request) *Reply {
	all = slices.DeleteFunc(all, func(n *Name) bool { return bytes.Compare(n.GetName(), r.GetName()) <= 0 })
	slices.SortFunc(all, func(a, b *Name) int { return bytes.Compare(a.GetName(), b.GetName()) })
	if size := r.GetSize(); size > 0 && size < uint64(len(all)) {
		return &Reply{Names: all[:size], Count: uint64(len(all)) - size}
	}
	return &Reply{Names: all}
}
