package devshm

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/ipc/names"
)

// elsewhere is the file that another node was found to have, or nil.
func (s *Server) elsewhere(found names.Found) *Attr {
	a := &Attr{}
	if found.Node == 0 || found.Node == s.host.Self || proto.Unmarshal(found.Value, a) != nil ||
		homeOf(a.GetNode()) != found.Node || !a.regular() {
		return nil
	}
	return a
}

// find is the file of a name: this node's, if it has one.
func (q request) find(dir uint64, name string) (*Attr, error) {
	for missing := false; ; {
		a, err := q.findHere(dir, name)
		if missing || dir != fuse.Root || !errors.Is(err, unix.ENOENT) {
			return a, err
		}
		q.Detach()
		found, err := q.s.names.Find(q.ctx, name)
		if err != nil {
			return nil, unix.EIO
		}
		if a = q.s.elsewhere(found); a != nil {
			return a, nil
		}
		missing = found.Node != q.s.host.Self
	}
}

// claim is names.Table.Claim for a name of any directory. It returns the shared file of that name, if any.
func (q request) claim(dir uint64, name string) (shared *Attr, release func(), err error) {
	if dir != fuse.Root {
		return nil, func() {}, nil
	}
	q.Detach()
	end := q.s.beginClaim()
	found, unclaim, err := q.s.names.Claim(q.ctx, name)
	if err != nil {
		end()
		return nil, nil, unix.EIO
	}
	if shared = q.s.elsewhere(found); found.Node == q.s.host.Self {
		shared = &Attr{} // at this node
	}
	return shared, func() { unclaim(); end() }, nil
}

func (q request) lookup() error {
	if a := q.aliased(); a != nil {
		q.Entry(q.s.entry(a))
		return nil
	}
	a, err := q.find(q.Node, q.Name)
	// A missing name has needed all nodes anyway. Checking now spares the lookups of a file that is created next.
	if q.Node == fuse.Root && (a.regular() && err == nil || errors.Is(err, unix.ENOENT)) {
		err = cmp.Or(q.checkUnique(q.Name), err)
	}
	if err == nil {
		q.Entry(q.s.entry(a))
	}
	return err
}

// make makes a file of any kind.
func (q request) make() (err error) {
	o := owner{q.UID, q.GID, unix.S_IFLNK}
	if q.Op != fuse.Symlink {
		o.mode = q.inherit()
	}
	if q.Op == fuse.Mkdir {
		o.mode |= unix.S_IFDIR
	}
	if o.mode&unix.S_IFMT == unix.S_IFREG {
		return q.create(o)
	}
	a, err := q.s.tmpfs.make(q.Node, q.Name, o, q.Resent, func(dir int) error {
		return q.s.tmpfs.changeName(q.origin, q.Node, q.Name, 0, func() error {
			switch q.Op {
			case fuse.Symlink:
				return unix.Symlinkat(q.Name2, dir, q.Name)
			case fuse.Mkdir:
				return unix.Mkdirat(dir, q.Name, 0)
			}
			return unix.Mknodat(dir, q.Name, o.mode&unix.S_IFMT, int(q.OpenIn().Rdev))
		})
	})
	if err == nil {
		q.Entry(q.s.entry(a))
	}
	return err
}

// create makes a regular file.
func (q request) create(o owner) error {
	if earlier, _, err := q.earlierOutcome(false); err != nil {
		return err
	} else if earlier != nil {
		return q.recreate(earlier.GetAfter())
	}
	name, taken := "", unix.EEXIST
	if q.Op == fuse.Create && q.OpenIn().Flags&unix.O_EXCL == 0 {
		taken = unix.ESTALE // the kernel begins anew, and looks at the permissions of what it finds
	}
	if q.Op != fuse.Tmpfile {
		existing, release, err := q.claim(q.Node, q.Name)
		if err != nil {
			return err
		}
		defer release()
		if existing != nil {
			return taken
		}
		if err := q.checkShared(q.Node, q.Name); err != nil {
			return err
		}
		name = q.Name
	}
	if q.Op != fuse.Mknod && !q.s.held.hasRoom(o.uid) { // before the name appears
		return unix.ENFILE
	}
	file, a, err := q.s.tmpfs.create(q.origin, q.Node, name, o)
	if errors.Is(err, unix.EEXIST) {
		return taken
	} else if err != nil {
		return err
	}
	return q.created(file, a)
}

// recreate answers a request whose file the previous daemon has created. If the file has been removed since, the error
// is ESTALE, and the kernel starts again.
func (q request) recreate(node uint64) error {
	a, err := q.s.tmpfs.stat(node)
	if err != nil {
		return err
	}
	file, err := q.s.tmpfs.open(node)
	if err != nil {
		return err
	}
	return q.created(file, a)
}

// created answers a request with a new file, and takes ownership of that.
func (q request) created(file *os.File, a *Attr) error {
	if q.Op == fuse.Mknod {
		q.Entry(q.s.entry(a))
		return file.Close()
	}
	given := false
	opened, err := q.s.opened(a.GetNode(), func() (*os.File, error) {
		given = true
		return file, nil
	})
	if !given { // another node has opened it already
		_ = file.Close()
	}
	if err == nil {
		q.Created(q.s.entry(a), opened)
	}
	return err
}

func (q request) remove() error {
	if earlier, _, err := q.earlierOutcome(q.Node == fuse.Root); earlier != nil || err != nil {
		return err
	}
	r := &Request{Op: uint32(fuse.Unlink), Node: q.Node, Name: []byte(q.Name), Origin: q.origin}
	if q.Op == fuse.Rmdir {
		r.Flags = unix.AT_REMOVEDIR
	}
	for tried := uint64(0); ; { // a rename may give the name to another node's file
		a, err := q.find(q.Node, q.Name)
		if err != nil || a.GetNode() == tried {
			return cmp.Or[error](err, unix.ENOENT)
		}
		tried = a.GetNode()
		if _, err = q.do(homeOf(tried), r); !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
}

// lockRename excludes other renames of the request's names in the root. A claim excludes others only from a name
// that does not exist.
func (q request) lockRename() (unlock func(), _ error) {
	var locked []string
	if q.NodeIn().Node == fuse.Root {
		if locked = append(locked, q.Name2); q.Node == fuse.Root {
			locked = append(locked, q.Name)
		}
	}
	slices.Sort(locked)
	var releases []func()
	unlock = func() {
		for _, release := range releases {
			release()
		}
	}
	for _, name := range slices.Compact(locked) {
		q.Detach()
		_, release, err := q.s.renames.Claim(q.ctx, name)
		if err != nil {
			unlock()
			return nil, unix.EIO
		}
		releases = append(releases, release)
	}
	return unlock, nil
}

// rename leaves a file at its home. If another node has the new name, that loses it just afterwards.
func (q request) rename() error {
	to := q.NodeIn()
	unlock, err := q.lockRename()
	if err != nil {
		return err
	}
	defer unlock()
	if earlier, home, err := q.earlierOutcome(to.Node == fuse.Root); err != nil {
		return err
	} else if earlier != nil {
		q.s.names.Moved(q.Name2)
		replaced := earlier.GetReplaced()
		if replaced != 0 && !q.s.repeatable(q.ctx, homeOf(replaced), &Request{Only: replaced}) {
			return unix.EIO
		}
		return q.finishRename(home, replaced)
	}
	moved, err := q.find(q.Node, q.Name)
	if err != nil {
		return err
	}
	home := homeOf(moved.GetNode())
	replaced, release, err := q.claim(to.Node, q.Name2)
	if err != nil {
		return err
	}
	defer release()
	if homeOf(replaced.GetNode()) == 0 {
		replaced, _ = q.s.tmpfs.lookup(to.Node, q.Name2)
	}
	apart := replaced != nil && homeOf(replaced.GetNode()) != home
	switch {
	case home != 0 && to.Node != fuse.Root, apart && to.Flags&unix.RENAME_EXCHANGE != 0:
		return unix.EXDEV
	case apart && to.Flags&unix.RENAME_NOREPLACE != 0:
		return unix.EEXIST
	}
	if err := q.checkNewName(moved.GetNode(), to.Node, q.Name2); err != nil {
		return err
	}
	if !apart {
		replaced = nil
	} else if q.origin != nil {
		q.origin.Replaced = replaced.GetNode()
	}
	_, err = q.do(home, &Request{Op: uint32(fuse.Rename), Node: q.Node, Name: []byte(q.Name), Node2: to.Node,
		Name2: []byte(q.Name2), Flags: to.Flags, Origin: q.origin})
	if home != 0 || apart {
		q.s.names.Moved(q.Name2)
	}
	if err != nil {
		return err
	}
	return q.finishRename(home, replaced.GetNode())
}

// finishRename follows the Rename at a home node. replaced is the file that has the new name on another node, or 0.
// It is safe to repeat.
func (q request) finishRename(home id.Node, replaced uint64) (err error) {
	to := q.NodeIn()
	if home == 0 && to.Flags&unix.RENAME_WHITEOUT != 0 { // the whiteout belongs to the caller
		_, err = q.s.tmpfs.make(q.Node, q.Name, owner{q.UID, q.GID, unix.S_IFCHR}, q.Resent,
			func(int) error { return nil })
	}
	if err == nil && replaced != 0 {
		_, err = q.do(homeOf(replaced),
			&Request{Op: uint32(fuse.Unlink), Node: to.Node, Name: []byte(q.Name2), Only: replaced})
		if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) { // the file or its node is gone already
			return nil
		}
	}
	return err
}

func (q request) link() error {
	node := q.NodeIn().Node
	if homeOf(node) != 0 && q.Node != fuse.Root {
		return unix.EXDEV
	}
	if earlier, _, err := q.earlierOutcome(homeOf(node) != 0); err != nil {
		return err
	} else if earlier != nil {
		a, err := q.stat(node)
		if err == nil {
			q.Entry(q.s.entry(a))
		}
		return err
	}
	existing, release, err := q.claim(q.Node, q.Name)
	if err != nil {
		return err
	}
	defer release()
	if _, err := q.s.tmpfs.lookup(q.Node, q.Name); existing != nil || err == nil {
		return unix.EEXIST
	}
	if err := q.checkNewName(node, q.Node, q.Name); err != nil {
		return err
	}
	reply, err := q.do(homeOf(node), &Request{Op: uint32(fuse.Link), Node: node, Node2: q.Node, Name2: []byte(q.Name),
		Origin: q.origin})
	if homeOf(node) != 0 {
		q.s.names.Moved(q.Name)
	}
	if err == nil {
		q.Entry(q.s.entry(reply.GetAttr()))
	}
	return err
}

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

// listing is the names in the directory.
func (q request) listing() (all []*Name, err error) {
	q.Detach()
	own, err := q.s.tmpfs.names(q.Node)
	for _, name := range own {
		if a, err := q.s.tmpfs.lookup(q.Node, name); err == nil {
			all = append(all, &Name{Name: []byte(name), Attr: &Attr{Node: a.GetNode(), Mode: a.GetMode()}})
		}
	}
	if q.Node == fuse.Root {
		theirs, err := q.s.askOthers(q.ctx, &Request{Op: uint32(fuse.Readdir)})
		if err != nil {
			return nil, err
		}
		for _, reply := range theirs {
			all = append(all, reply.GetNames()...)
		}
	}
	slices.SortStableFunc(all, func(a, b *Name) int { return bytes.Compare(a.GetName(), b.GetName()) })
	all = slices.CompactFunc(all, func(a, b *Name) bool { return bytes.Equal(a.GetName(), b.GetName()) })
	parent, unknown := q.s.tmpfs.parent(q.Node)
	dots := []*Name{{Name: []byte("."), Attr: &Attr{Node: q.Node, Mode: unix.S_IFDIR}},
		{Name: []byte(".."), Attr: &Attr{Node: parent, Mode: unix.S_IFDIR}}}
	return append(dots, all...), cmp.Or(err, unknown)
}
