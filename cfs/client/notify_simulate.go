package client

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// echoGID is the group of the thread that echoes. By it a later process, too, knows that its requests must not be
	// carried out.
	echoGID = 1<<32 - 3
	// From phantom on, nodes are no files of the server. The odd ones are directories.
	phantom = 1 << 62
	// nowhere is the directory that stands for one which the kernel does not have. Its name is rpc.StateDir.
	nowhere = phantom + 1
)

// cast is a name, in a node of the kernel.
type cast struct {
	dir  uint64
	name string
}

// player is what an echo finds under a name.
type player struct {
	node  *node // nil: a phantom
	isDir bool
	links uint32 // 0: as the node has
	found bool   // the echo has asked for it, so the kernel does not believe the name
}

// play decides what the echo is to find under a name. A phantom disturbs no file; the file itself is needed if it is
// watched, or if its name may be in use.
func (c *Client) play(dir rpc.Handle, name string, file rpc.Handle, inUse bool, links uint64) cast {
	at := cast{nowhere, name}
	if d := c.handles[dir]; d != nil && d.id != 0 && !d.gone {
		at.dir = d.id
	}
	if file == "" {
		return at
	}
	p := player{isDir: rpc.Type(file) == unix.S_IFDIR, links: uint32(links)}
	if n := c.handles[file]; n != nil && n.id != 0 && n.known() && (inUse || c.watches.nodes[n.id]) {
		p.node = n
		if p.isDir {
			n.parent = nil // the kernel moves it there
		}
	}
	c.cast[at] = p
	return at
}

// pretend answers a request of an echo, or about a phantom. The kernel is to believe none of it for any time.
func (q *request) pretend(n *node) unix.Errno {
	switch q.Op {
	case fuse.Lookup:
		p, there := q.cast[cast{q.Node, q.Name}]
		p.found = true
		if there && q.GID == echoGID {
			q.cast[cast{q.Node, q.Name}] = p
		}
		switch {
		case q.Node == fuse.Root && q.Name == rpc.StateDir:
			q.Entry(&fuse.Entry{Node: nowhere, Attr: phantomAttr(nowhere)})
		case !there || q.GID != echoGID:
			return unix.ENOENT
		case p.node != nil && p.node.id != 0:
			e := q.entry(p.node)
			e.EntryTTL, e.Attr.Size = 0, q.unchangedSize(p.node)
			if p.links != 0 {
				e.Attr.Nlink = p.links
			}
			q.Entry(e)
		default:
			q.Entry(q.phantom(p.isDir))
		}
	case fuse.Mknod, fuse.Mkdir:
		q.Entry(q.phantom(q.Op == fuse.Mkdir))
	case fuse.Getattr, fuse.Setattr:
		a := phantomAttr(q.Node)
		if n != nil && !n.known() || n != nil && q.Op == fuse.Setattr && n.dir == nil {
			if e := q.hold(n, token.Read); e != 0 && !n.gone { // the kernel takes this size, whatever it has
				return e
			}
		}
		if n != nil {
			if q.Op == fuse.Setattr {
				return q.answerSetattr(n)
			}
			a = n.shownAttr()
			a.Size = q.unchangedSize(n)
		}
		q.Attr(&a, 0)
	case fuse.Open:
		o := fuse.Opened{How: fuse.OpenKeepCache | fuse.OpenDirect | fuse.OpenNoFlush}
		if n != nil && n.twin != nil {
			o = fuse.Opened{How: fuse.OpenPassthrough | fuse.OpenNoFlush, Backing: n.backing}
		}
		q.Opened(o)
	case fuse.Getxattr:
		return unix.ENODATA
	case fuse.Rename, fuse.Rename2:
		// What the kernel believes it would go on believing under the new name. After ESTALE it asks.
		in := q.NodeIn()
		if !q.cast[cast{q.Node, q.Name}].found ||
			in.Flags&unix.RENAME_EXCHANGE != 0 && !q.cast[cast{in.Node, q.Name2}].found {
			return unix.ESTALE
		}
	case fuse.Unlink, fuse.Rmdir, fuse.Release, fuse.Flush:
	default:
		return unix.ESTALE
	}
	return 0
}

// unchangedSize returns the size for an answer that must not change the kernel's. It may release Client.mu.
func (q *request) unchangedSize(n *node) uint64 {
	if !n.inFlux() {
		return n.shownAttr().Size
	}
	q.detach()
	return q.kernelSize(n)
}

func (q *request) phantom(isDir bool) *fuse.Entry {
	e := &fuse.Entry{Node: phantom + 2*q.Unique} // new each time
	if isDir {
		e.Node++
	}
	e.Attr = phantomAttr(e.Node)
	return e
}

func phantomAttr(node uint64) fuse.Attr {
	if node&1 != 0 {
		return fuse.Attr{Mode: unix.S_IFDIR | 0o700, Nlink: 2}
	}
	return fuse.Attr{Mode: unix.S_IFREG | 0o600, Nlink: 1}
}
