package devfs

import (
	"context"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/devfs/class"
	"ssi/devfs/remote"
	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

// controlDir is in the directory of each node, and has its terminals as such that can control a session: relay.go.
const controlDir = "ctty"

func plainDir(name string) *remote.Entry {
	return &remote.Entry{Name: name, Mode: unix.S_IFDIR | 0o755}
}

func (d *Devices) handleTree(c *channel, r *fuse.Request) error {
	n := d.names.get(r.Node)
	if n == nil && r.Node != fuse.Root {
		return unix.ESTALE
	}
	if n != nil && n.Context && slices.Contains([]fuse.Op{fuse.Lookup, fuse.Getattr, fuse.Setattr, fuse.Readlink,
		fuse.Readdir}, r.Op) {
		return d.handleContext(d.patient(r), r, n)
	}
	switch r.Op {
	case fuse.Lookup:
		if of := ctxnode.ParseDir(r.Name); n == nil && of != 0 {
			return d.lookupContext(d.ctx, r, of, ".")
		}
		return d.lookup(d.patient(r), r, n)
	case fuse.Getattr:
		return d.getattr(d.patient(r), r, n)
	case fuse.Setattr:
		if r.SetattrIn().Set&(fuse.SetMode|fuse.SetUID|fuse.SetGID) != 0 {
			return unix.EPERM
		}
		return d.getattr(d.patient(r), r, n) // a device ignores its size, and nobody keeps these times
	case fuse.Readlink:
		return d.readlink(d.patient(r), r, n)
	case fuse.Readdir:
		return d.readdir(d.patient(r), r, n)
	case fuse.Opendir:
		r.Opened(fuse.Opened{})
	case fuse.Statfs:
		r.Statfs(&unix.Statfs_t{Bsize: 4096, Namelen: unix.NAME_MAX})
	case fuse.Releasedir:
	case fuse.Create, fuse.Mknod, fuse.Mkdir, fuse.Symlink, fuse.Link, fuse.Unlink, fuse.Rmdir, fuse.Rename:
		return unix.EPERM
	default:
		return d.handleFile(c, r)
	}
	return nil
}

func (d *Devices) lookup(ctx context.Context, r *fuse.Request, dir *inode) error {
	key, e, err := d.child(ctx, dir, r.Name)
	if err != nil {
		return err
	}
	var caller intent
	if key.Type == unix.S_IFBLK || e.Class == string(class.Terminal) && !key.Relay {
		caller = intentOf(ctx, r.PID)
	}
	if e.Class == string(class.Terminal) && d.controls(key, caller) {
		key = relayOf(key)
	}
	n, err := d.names.find(key)
	if err != nil {
		return err
	}
	n.last.Store(e)
	entry := fuse.Entry{Node: n.id}
	if entry.Attr, err = d.attr(n, e); err != nil {
		return err
	}
	if n.Type == unix.S_IFDIR {
		entry.EntryTTL, entry.AttrTTL = listTime, listTime
	} else if n.Type == unix.S_IFBLK && !n.Plain && caller.act == claims {
		err = d.useDisk(ctx, r, n, caller)
	} else if caller.act == swaps {
		d.tell(r, n, "cannot swap to a remote disk, because writing to it needs memory")
		err = unix.EINVAL
	}
	if err == nil {
		r.Entry(&entry)
	}
	return err
}

// child finds a name in a directory, which is nil for the root.
func (d *Devices) child(ctx context.Context, dir *inode, base string) (name, *remote.Entry, error) {
	if dir == nil {
		n, err := id.ParseNode(strings.TrimPrefix(base, "node"))
		if err != nil || base != "node"+n.String() || !slices.Contains(d.Host.Others(), n) {
			return name{}, nil, unix.ENOENT
		}
		return name{Node: n, Path: ".", Type: unix.S_IFDIR}, plainDir(base), nil
	}
	key := name{Node: dir.Node, Path: path.Join(dir.Path, base)}
	if key.Path == controlDir && !dir.Relay {
		return name{Node: dir.Node, Path: ".", Type: unix.S_IFDIR, Relay: true}, plainDir(base), nil
	}
	e, err := d.entry(ctx, key.Node, key.Path)
	if err != nil {
		return key, nil, err
	}
	switch key.Type = e.Mode & unix.S_IFMT; {
	case dir.Relay && !relayed(e):
		return key, nil, unix.ENOENT
	case dir.Relay && key.Type != unix.S_IFDIR:
		key = relayOf(key)
	case key.Type == unix.S_IFCHR && class.Same(e.Number):
		key.Same = e.Number
	case key.Type == unix.S_IFCHR:
		key.Plain = !d.hasCUSE()
	case key.Type == unix.S_IFBLK:
		key.Plain = d.nbd() == nil
	default:
		key.Relay = dir.Relay
	}
	return key, e, nil
}

// relayed reports whether controlDir has an entry.
func relayed(e *remote.Entry) bool {
	return e.Class == string(class.Terminal) || e.Name == "pts" && e.Mode&unix.S_IFMT == unix.S_IFDIR
}

// relayOf is the link to the relay of a terminal.
func relayOf(n name) name { return name{Node: n.Node, Path: n.Path, Type: unix.S_IFLNK, Relay: true} }

func (d *Devices) attr(n *inode, e *remote.Entry) (fuse.Attr, error) {
	a := fuse.Attr{Mode: n.Type | e.Mode&0o7777, Nlink: 1, UID: e.User, GID: e.Group, Mtime: time.Unix(0, e.Modified)}
	switch {
	case n.Plain:
		a.Mode, a.Size = unix.S_IFREG|e.Mode&0o777, e.Size
	case n.Type == unix.S_IFLNK:
		a.Mode, a.Size = unix.S_IFLNK|0o777, uint64(len(target(n, e)))
	case n.Same != 0:
		a.Rdev = uint32(n.Same)
	case n.Type == unix.S_IFCHR:
		a.Rdev = uint32(unix.Mkdev(charMajor, uint32(n.id)))
	case n.Type == unix.S_IFBLK && d.nbd() != nil:
		number, exists := d.nbd().Number(n.index)
		if a.Rdev = uint32(number); !exists {
			return a, unix.ENFILE
		}
	}
	return a, nil
}

// target is where a link leads.
func target(n *inode, e *remote.Entry) string {
	if n.Relay {
		return path.Join(api.DevicesOf(n.Node), n.Path)
	} else if below, is := strings.CutPrefix(e.Target, "/dev/"); is {
		return name{Node: n.Node, Path: below}.public()
	}
	return e.Target
}

// known is what its node has said of a file. It is not asked again: a lookup has just done that, or the file is open,
// and fstat(2) must go on when the node has died.
func (d *Devices) known(ctx context.Context, n *inode) *remote.Entry {
	if n == nil || n.Path == "." {
		return plainDir("")
	} else if e := n.last.Load(); e != nil {
		return e
	}
	e, err := d.entry(ctx, n.Node, n.Path) // an earlier life has looked it up
	if err != nil {
		return &remote.Entry{Mode: 0o600, Class: string(class.Stream)}
	}
	n.last.Store(e)
	return e
}

func (d *Devices) getattr(ctx context.Context, r *fuse.Request, n *inode) error {
	e := d.known(ctx, n)
	if n == nil {
		r.Attr(&fuse.Attr{Mode: e.Mode, Nlink: 1}, time.Hour)
		return nil
	}
	a, err := d.attr(n, e)
	ttl := time.Duration(0) // so the kernel asks before each open
	if n.Type == unix.S_IFDIR {
		ttl = listTime
	} else if err == nil && r.Op == fuse.Getattr && n.Type != unix.S_IFLNK && n.Same == 0 && !n.Plain {
		err = d.prepare(ctx, r, n, e)
	}
	if err == nil {
		r.Attr(&a, ttl)
	}
	return err
}

// prepare makes a device if the caller is about to open it.
func (d *Devices) prepare(ctx context.Context, r *fuse.Request, n *inode, e *remote.Entry) error {
	caller := intentOf(ctx, r.PID)
	if caller.act != opens {
		return interruptedOr(ctx, nil)
	} else if n.Type == unix.S_IFBLK {
		return d.useDisk(ctx, r, n, caller)
	} else if err := d.refuse(r, n, e); err != nil {
		return err
	}
	return d.useChar(ctx, n)
}

func (d *Devices) readlink(ctx context.Context, r *fuse.Request, n *inode) (err error) {
	to := target(n, d.known(ctx, n))
	if n.Relay {
		if caller := intentOf(ctx, r.PID); caller.act == opens {
			to, err = d.useRelay(ctx, r, n, caller)
		}
	}
	if err == nil {
		r.Data([]byte(to))
	}
	return err
}

func (d *Devices) readdir(ctx context.Context, r *fuse.Request, dir *inode) error {
	all := []*remote.Entry{plainDir("."), plainDir("..")}
	if dir == nil {
		for _, n := range d.Host.Others() {
			all = append(all, plainDir("node"+n.String()))
		}
	} else {
		entries, err := d.list(ctx, dir.Node, dir.Path)
		if err != nil {
			return err
		}
		if dir.Path == "." && !dir.Relay {
			all = append(all, plainDir(controlDir))
		}
		for _, e := range entries {
			if (!dir.Relay || relayed(e)) && path.Join(dir.Path, e.Name) != controlDir {
				all = append(all, e)
			}
		}
	}
	sendListing(r, all)
	return nil
}

func sendListing(r *fuse.Request, all []*remote.Entry) {
	// A name gets its number when it is looked up; what a device is here, too.
	const unknown = 1<<32 - 1
	l := r.Listing()
	for at := r.IO().Offset; at < uint64(len(all)); at++ {
		entry := fuse.Dirent{Name: all[at].Name, Node: unknown, Off: at + 1}
		if all[at].Class == "" {
			entry.Type = all[at].Mode & unix.S_IFMT
		}
		if !l.Add(&entry, nil) {
			break
		}
	}
	l.Send()
}
