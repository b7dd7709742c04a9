package devshm

import (
	"cmp"
	"errors"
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
		homeOf(a.GetNode()) != found.Node {
		return nil
	}
	return a
}

// find returns the file of a name. In the root, that is this node's if it has one.
func (q request) find(dir uint64, name string) (*Attr, error) {
	if dir != fuse.Root {
		reply, err := q.do(homeOf(dir), &Request{Op: uint32(fuse.Lookup), Node: dir, Name: []byte(name)})
		return reply.GetAttr(), err
	}
	for missing := false; ; {
		a, err := q.findHere(name)
		if missing || !errors.Is(err, unix.ENOENT) {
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

// claimed is a name that this node has claimed.
type claimed struct {
	name    string
	shared  *Attr     // the shared file of that name, if any
	others  []id.Node // the nodes that may have a node-local one
	release func()
}

// claim is names.Table.Claim for a name of any directory.
func (q request) claim(dir uint64, name string) (claimed, error) {
	if dir != fuse.Root {
		return claimed{name: name, release: func() {}}, nil
	}
	q.Detach()
	end := q.s.beginClaim()
	found, unclaim, err := q.s.names.Claim(q.ctx, name)
	if err != nil {
		end()
		return claimed{}, unix.EIO
	}
	c := claimed{name, q.s.elsewhere(found), found.Asked, func() { unclaim(); end() }}
	if found.Node == q.s.host.Self {
		c.shared = &Attr{} // at this node
	}
	return c, nil
}

// gave must follow an attempt to give a name to a file of a home node (0 for this one).
func (q request) gave(dir uint64, name string, home id.Node) error {
	if dir == fuse.Root && q.s.names.Gave(q.ctx, name, cmp.Or(home, q.s.host.Self)) != nil {
		return unix.EIO
	}
	return nil
}

func (q request) lookup() error {
	if a := q.aliased(); a != nil {
		q.Entry(q.s.entry(a))
		return nil
	}
	a, err := q.find(q.Node, q.Name)
	// Checking a missing name spares the lookups of a file that is created next.
	if q.Node == fuse.Root && (err == nil || errors.Is(err, unix.ENOENT)) {
		err = cmp.Or(q.checkUnique(q.Name), err)
	}
	if err == nil {
		q.Entry(q.s.entry(a))
	}
	return err
}

func (q request) remove() error {
	if earlier, _, err := q.earlierOutcome(q.Node == fuse.Root || homeOf(q.Node) != 0); earlier != nil || err != nil {
		return err
	}
	r := &Request{Op: uint32(fuse.Unlink), Node: q.Node, Name: []byte(q.Name), Origin: q.origin}
	if q.Op == fuse.Rmdir {
		r.Flags = unix.AT_REMOVEDIR
	}
	if q.Node != fuse.Root {
		return q.removeAt(q.Node, r)
	}
	for tried := uint64(0); ; { // a rename may give the name to another node's file
		a, err := q.find(q.Node, q.Name)
		if err != nil || a.GetNode() == tried {
			return cmp.Or[error](err, unix.ENOENT)
		}
		tried = a.GetNode()
		if err = q.removeAt(tried, r); !errors.Is(err, unix.ENOENT) {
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

// rename leaves a file at its home. See replace.go for a new name that another node has.
func (q request) rename() error {
	to := q.NodeIn()
	unlock, err := q.lockRename()
	if err != nil {
		return err
	}
	defer unlock()
	if earlier, home, err := q.earlierOutcome(to.Node == fuse.Root || homeOf(to.Node) != 0); err != nil {
		return err
	} else if earlier != nil {
		if err := q.gave(to.Node, q.Name2, home); err != nil {
			return err
		}
		replaced := earlier.GetReplaced()
		if replaced != 0 && !q.s.repeatable(q.ctx, homeOf(replaced), &Request{Only: replaced}) {
			return unix.EIO
		}
		moved, _ := q.find(to.Node, q.Name2) // it may have been renamed again, which is reported separately
		return cmp.Or(q.finishRename(home, replaced), q.reportMove(moved, nil))
	}
	moved, err := q.find(q.Node, q.Name)
	if err != nil {
		return err
	}
	home := homeOf(moved.GetNode())
	if to.Node != fuse.Root && homeOf(to.Node) != home {
		return unix.EXDEV
	}
	newName, err := q.claim(to.Node, q.Name2)
	if err != nil {
		return err
	}
	defer newName.release()
	replaced := newName.shared
	if to.Node == fuse.Root && homeOf(replaced.GetNode()) == 0 {
		replaced, _ = q.s.tmpfs.lookup(to.Node, q.Name2)
	}
	target := replaced
	if to.Node != fuse.Root && moved.kind() == unix.S_IFDIR {
		target, _ = q.find(to.Node, q.Name2) // usually there is none
	}
	if homeOf(replaced.GetNode()) == home {
		replaced = nil
	}
	if err := cmp.Or(q.checkReplace(moved, replaced), q.checkRemovable(replaced),
		q.checkNewName(moved.GetNode(), newName)); err != nil {
		return err
	}
	if q.origin != nil {
		q.origin.Replaced = replaced.GetNode()
	}
	_, err = q.do(home, &Request{Op: uint32(fuse.Rename), Node: q.Node, Name: []byte(q.Name), Node2: to.Node,
		Name2: []byte(q.Name2), Flags: to.Flags, Origin: q.origin, Replaced: q.s.global(replaced.GetNode())})
	if home != 0 || replaced != nil {
		err = cmp.Or(err, q.gave(to.Node, q.Name2, home))
	}
	if err != nil {
		return err
	}
	return cmp.Or(q.finishRename(home, replaced.GetNode()), q.reportMove(moved, target))
}

// checkReplace fails if a rename cannot replace a file of another home, which may be nil.
func (q request) checkReplace(moved, replaced *Attr) error {
	switch flags := q.NodeIn().Flags; {
	case replaced == nil:
		return nil
	case flags&unix.RENAME_EXCHANGE != 0:
		return unix.EXDEV
	case flags&unix.RENAME_NOREPLACE != 0:
		return unix.EEXIST
	case moved.kind() != unix.S_IFDIR && replaced.kind() != unix.S_IFDIR:
		return nil
	case moved.kind() != unix.S_IFDIR:
		return unix.EISDIR
	case replaced.kind() != unix.S_IFDIR:
		return unix.ENOTDIR
	}
	if dir, _ := q.s.readDir(q.ctx, homeOf(replaced.GetNode()), replaced.GetNode()); len(dir.GetNames()) > 0 {
		return unix.ENOTEMPTY
	}
	return unix.EXDEV // nothing would keep it empty
}

// finishRename follows the Rename at a home node. replaced is the file that had the new name on another node, or 0.
// It is safe to repeat.
func (q request) finishRename(home id.Node, replaced uint64) (err error) {
	to := q.NodeIn()
	if to.Flags&unix.RENAME_EXCHANGE != 0 {
		other, _ := q.find(q.Node, q.Name) // as in rename
		return q.reportMove(other, nil)
	}
	if to.Flags&unix.RENAME_WHITEOUT != 0 {
		r := &Request{Op: uint32(opWhiteout), Node: q.Node, Name: []byte(q.Name),
			Attr: &Attr{Uid: q.UID, Gid: q.GID, Mode: unix.S_IFCHR}}
		if err = q.applyScope(r); err == nil {
			_, err = q.do(home, r)
		}
	}
	// The home has not removed the replaced file if that is node-local, or if the home runs an earlier release.
	if unlessGone(err) == nil && replaced != 0 && home != 0 {
		_, err = q.do(homeOf(replaced),
			&Request{Op: uint32(fuse.Unlink), Node: to.Node, Name: []byte(q.Name2), Only: replaced})
	}
	return unlessGone(err)
}

func (q request) link() error {
	node := q.NodeIn().Node
	if q.Node != fuse.Root && homeOf(q.Node) != homeOf(node) {
		return unix.EXDEV
	}
	if earlier, _, err := q.earlierOutcome(homeOf(node) != 0); err != nil {
		return err
	} else if earlier != nil {
		a, err := q.stat(node)
		if err = cmp.Or(err, q.gave(q.Node, q.Name, homeOf(node))); err == nil {
			q.Entry(q.s.entry(a))
		}
		return err
	}
	newName, err := q.claim(q.Node, q.Name)
	if err != nil {
		return err
	}
	defer newName.release()
	if newName.shared != nil || q.Node == fuse.Root && q.s.tmpfs.nodeNamed(q.Node, q.Name) != 0 {
		return unix.EEXIST
	}
	if err := q.checkNewName(node, newName); err != nil {
		return err
	}
	reply, err := q.do(homeOf(node), &Request{Op: uint32(fuse.Link), Node: node, Node2: q.Node, Name2: []byte(q.Name),
		Origin: q.origin})
	if homeOf(node) != 0 {
		err = cmp.Or(err, q.gave(q.Node, q.Name, homeOf(node)))
	}
	if err == nil {
		q.Entry(q.s.entry(reply.GetAttr()))
	}
	return err
}
