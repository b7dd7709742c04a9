package devfs

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/devfs/remote"
	"ssi/internal/ctxnode"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

// forever is for a name that may be mounted on: to forget it is to unmount that (d_invalidate in fs/dcache.c).
const forever = 100 * 365 * 24 * time.Hour

// handleContext serves the /dev of processes that have come from another node, and what is in it: package ctxnode.
func (d *Devices) handleContext(ctx context.Context, r *fuse.Request, n *inode) error {
	switch r.Op {
	case fuse.Lookup:
		if n.Path != "." { // only who has not the mounts gets here
			return unix.ENOENT
		}
		return d.lookupContext(ctx, r, n.Node, r.Name)
	case fuse.Getattr:
		a, _, err := inContext(n.Node, n.Path)
		if err != nil || a.Mode&unix.S_IFMT != n.Type {
			return unix.ESTALE
		}
		r.Attr(&a, forever)
	case fuse.Readlink:
		_, to, err := inContext(n.Node, n.Path)
		if err != nil {
			return err
		}
		r.Data([]byte(to))
	case fuse.Readdir:
		return d.readContext(ctx, r, n)
	default:
		return unix.EPERM
	}
	return nil
}

// inContext is what a name is there, if the node has it, and where it leads.
func inContext(n id.Node, base string) (a fuse.Attr, to string, err error) {
	a = fuse.Attr{Mode: unix.S_IFDIR | 0o755, Nlink: 1}
	if base == "." || base == ctxnode.LocalName {
		return a, "", nil
	}
	to = name{Node: n, Path: base}.public()
	if ctxnode.IsLocal(base) {
		var st unix.Stat_t
		if err := unix.Lstat("/dev/"+base, &st); err != nil {
			return a, "", err
		}
		switch kind := st.Mode & unix.S_IFMT; {
		case kind == unix.S_IFLNK:
			to, err = os.Readlink("/dev/" + base)
		case ctxnode.IsMounted(base), base == "ptmx": // which looks for pts beside itself: path_pts in fs/namei.c
			return fuse.Attr{Mode: st.Mode, Nlink: 1, UID: st.Uid, GID: st.Gid, Rdev: uint32(st.Rdev)}, "", nil
		default:
			to = ctxnode.LocalName + "/" + base
		}
	}
	a.Mode, a.Size = unix.S_IFLNK|0o777, uint64(len(to))
	return a, to, err
}

// lookupContext answers with a name there; "." is the directory.
func (d *Devices) lookupContext(ctx context.Context, r *fuse.Request, of id.Node, base string) error {
	a, _, err := inContext(of, base)
	entry := fuse.Entry{Attr: a, EntryTTL: forever, AttrTTL: forever}
	if err == nil && a.Mode&unix.S_IFMT == unix.S_IFLNK {
		if entry.EntryTTL = listTime; !ctxnode.IsLocal(base) {
			_, err = d.entry(ctx, of, base)
		}
	}
	if err != nil {
		return err
	}
	n, err := d.names.find(name{Node: of, Path: base, Type: a.Mode & unix.S_IFMT, Context: true})
	if err == nil {
		entry.Node = n.id
		r.Entry(&entry)
	}
	return err
}

// readContext leaves out ctxnode.LocalName, for those who search all of /dev.
func (d *Devices) readContext(ctx context.Context, r *fuse.Request, dir *inode) error {
	all := []*remote.Entry{plainDir("."), plainDir("..")}
	if dir.Path == "." {
		own, _ := os.ReadDir("/dev") // else it has none
		for _, e := range own {
			if ctxnode.IsLocal(e.Name()) {
				all = append(all, &remote.Entry{Name: e.Name()})
			}
		}
		theirs, err := d.list(ctx, dir.Node, ".")
		if err != nil && err != unix.ENOENT { //nolint:errorlint // which ask gives for a node that has died
			return err
		}
		for _, e := range theirs {
			if !ctxnode.IsLocal(e.Name) {
				all = append(all, &remote.Entry{Name: e.Name})
			}
		}
	}
	sendListing(r, all)
	return nil
}
