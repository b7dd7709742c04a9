package devshm

import (
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
)

// A new file in the root has the caller's node as its home. Any other has the home of its directory.

// opWhiteout is the Request that gives the whiteout of a rename to its owner.
const opWhiteout = opShare + 32

// make answers a request to create a file of any type.
func (q request) make() error {
	r := &Request{Op: uint32(q.Op), Node: q.Node, Name: []byte(q.Name), Name2: []byte(q.Name2), Origin: q.origin,
		Attr: &Attr{Uid: q.UID, Gid: q.GID, Mode: unix.S_IFLNK}}
	var err error
	if q.Op != fuse.Symlink {
		if r.Attr.Mode, err = q.inherit(); err != nil {
			return err
		}
	}
	switch q.Op {
	case fuse.Mkdir:
		r.Attr.Mode |= unix.S_IFDIR
	case fuse.Mknod:
		r.Attr.Rdev = q.OpenIn().Rdev
	case fuse.Tmpfile:
		r.Name = nil
	}
	if homeOf(q.Node) == 0 {
		err = q.makeHere(r)
	} else {
		err = q.makeElsewhere(r)
	}
	if errors.Is(err, unix.EEXIST) && q.Op == fuse.Create && q.OpenIn().Flags&unix.O_EXCL == 0 {
		return unix.ESTALE // the kernel starts again, and checks the permissions of the file that it finds
	}
	return err
}

// opensNew reports whether a request opens the file that it creates.
func (r *Request) opensNew() bool {
	return fuse.Op(r.GetOp()) == fuse.Create || fuse.Op(r.GetOp()) == fuse.Tmpfile
}

func (q request) makeHere(r *Request) error {
	if err := q.applyScope(r); err != nil {
		return err
	}
	if earlier, _, err := q.earlierOutcome(false); err != nil {
		return err
	} else if earlier == nil && q.Op != fuse.Tmpfile && (r.GetAttr().regular() || r.GetFlags() == createShared) {
		newName, err := q.claim(q.Node, q.Name)
		if err != nil {
			return err
		}
		defer newName.release()
		if newName.shared != nil {
			return unix.EEXIST
		}
		if err := q.checkShared(newName); err != nil {
			return err
		}
	}
	var opened fuse.Opened
	a, err := q.s.create(q.s.host.Self, r, func(_ uint64, f *file) { opened = q.s.countOpen(f) })
	if err == nil && r.opensNew() {
		q.Created(q.s.entry(a), opened)
	} else if err == nil {
		q.Entry(q.s.entry(a))
	}
	return err
}

func (q request) makeElsewhere(r *Request) error {
	reply, err := q.do(homeOf(q.Node), r)
	if err != nil {
		return err
	}
	if !r.opensNew() {
		q.Entry(q.s.entry(reply.GetAttr()))
		return nil
	}
	// The home has opened the file for this node, but forgets that if its daemon restarts before it is counted here.
	a, err := q.openForeign(reply.GetAttr().GetNode())
	if err == nil {
		q.Created(q.s.entry(a), fuse.Opened{Handle: q.s.newHandle(), How: fuse.OpenDirect})
	}
	return err
}

// serveCreate creates a file for another node, which has the given life.
func (s *Server) serveCreate(life context.Context, from id.Node, r *Request) *Reply {
	a, err := s.create(from, r, func(node uint64, f *file) { s.held.addOther(life, node, f) })
	if err != nil {
		return failure(err)
	}
	return &Reply{Attr: s.tell(a)}
}

// create creates a file in this node's tmpfs for node from. If the request also opens the file, create holds it and
// calls opened. A repeated request fails with ESTALE if its regular file is gone, and the kernel starts again.
func (s *Server) create(from id.Node, r *Request, opened func(uint64, *file)) (*Attr, error) {
	earlier, err := s.tmpfs.outcomes.find(r.GetOrigin())
	if err != nil {
		return nil, err
	}
	if !r.GetAttr().regular() {
		return s.tmpfs.createSpecial(from, r, earlier != nil)
	}
	var made *os.File
	var a *Attr
	switch {
	case earlier != nil:
		if a, err = s.tmpfs.stat(earlier.GetAfter()); err == nil {
			made, err = s.tmpfs.open(a.GetNode())
		}
	case r.opensNew() && !s.held.hasRoom(r.GetAttr().GetUid()): // before the name appears
		err = unix.ENFILE
	default:
		made, a, err = s.tmpfs.create(r.GetOrigin(), r.GetNode(), string(r.GetName()), r.owner())
	}
	if err != nil {
		return nil, err
	}
	given := false
	if r.opensNew() {
		err = s.held.hold(a.GetNode(), func() (*os.File, error) {
			given = true
			return made, nil
		}, func(f *file) { opened(a.GetNode(), f) })
	}
	if !given { // another node may have opened it already
		_ = made.Close()
	}
	return a, err
}

func (r *Request) owner() owner {
	return owner{r.GetAttr().GetUid(), r.GetAttr().GetGid(), r.GetAttr().GetMode()}
}

// createSpecial creates any file but a regular one for node from. If an earlier step has made the name, it only sets
// the owner and mode.
func (t *tmpfs) createSpecial(from id.Node, r *Request, exists bool) (made *Attr, err error) {
	t.creating.Lock()
	defer t.creating.Unlock()
	dir, name, o := r.GetNode(), string(r.GetName()), r.owner()
	kind := o.mode & unix.S_IFMT
	err = t.with(dir, func(parent int) (err error) {
		if !exists {
			err = t.changeName(r.GetOrigin(), dir, name, 0, func() error {
				switch kind {
				case unix.S_IFLNK:
					return unix.Symlinkat(string(r.GetName2()), parent, name)
				case unix.S_IFDIR:
					return unix.Mkdirat(parent, name, 0)
				}
				return unix.Mknodat(parent, name, kind, int(r.GetAttr().GetRdev()))
			})
		}
		if err != nil {
			return err
		}
		return t.named(dir, name, func(fd int, a *Attr) error {
			// A service may have put another file there meanwhile. The previous daemon may have set the owner.
			fresh := a.GetUid() == 0 && (kind == unix.S_IFLNK || a.GetMode()&0o777 == 0)
			if a.kind() != kind || !fresh && (!exists || a.GetUid() != o.uid) {
				return unix.EEXIST
			}
			err := o.give(parent, fd)
			if err == nil && (r.GetFlags() == createShared || t.inSharedTree(dir)) {
				err = setMark(fd, from)
			}
			if err == nil {
				made, err = describe(fd, a.GetNode())
			}
			return err
		})
	})
	return made, err
}
