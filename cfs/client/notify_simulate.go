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
	replayGID = 1<<32 - 3
	// From phantom on, nodes are no files of the server. The odd ones are directories.
	syntheticBase = 1 << 62
	// nowhere is the directory that stands for one which the kernel does not have. Its name is rpc.StateDir.
	placeholderDir = syntheticBase + 1
)

// cast is a name, in a node of the kernel.
type replayName struct {
	dir  uint64
	name string
}

// player is what an echo finds under a name.
type replayTarget struct {
	inode    *inode // nil: a phantom
	isDir    bool
	links    uint32 // 0: as the node has
	lookedUp bool   // the echo has asked for it, so the kernel does not believe the name
}

// play decides what the echo is to find under a name. A phantom disturbs no file; the file itself is needed if it is
// watched, or if its name may be in use.
func (c *Client) addReplayTarget(dir rpc.Handle, name string, file rpc.Handle, inUse bool, links uint64) replayName {
	at := replayName{placeholderDir, name}
	if d := c.handles[dir]; d != nil && d.id != 0 && !d.gone {
		at.dir = d.id
	}
	if file == "" {
		return at
	}
	p := replayTarget{isDir: rpc.Type(file) == unix.S_IFDIR, links: uint32(links)}
	if n := c.handles[file]; n != nil && n.id != 0 && n.hasAttr() && (inUse || c.watches.inodes[n.id]) {
		p.inode = n
		if p.isDir {
			n.parent = nil // the kernel moves it there
		}
	}
	c.replayTargets[at] = p
	return at
}

// pretend answers a request of an echo, or about a phantom. The kernel is to believe none of it for any time.
func (q *request) simulate(n *inode) unix.Errno {
	switch q.Op {
	case fuse.Lookup:
		p, exists := q.replayTargets[replayName{q.Node, q.Name}]
		p.lookedUp = true
		if exists && q.GID == replayGID {
			q.replayTargets[replayName{q.Node, q.Name}] = p
		}
		switch {
		case q.Node == fuse.Root && q.Name == rpc.StateDir:
			q.Entry(&fuse.Entry{Node: placeholderDir, Attr: syntheticAttr(placeholderDir)})
		case !exists || q.GID != replayGID:
			return unix.ENOENT
		case p.inode != nil && p.inode.id != 0:
			e := q.entry(p.inode)
			e.EntryTTL, e.Attr.Size = 0, q.unchangedSize(p.inode)
			if p.links != 0 {
				e.Attr.Nlink = p.links
			}
			q.Entry(e)
		default:
			q.Entry(q.syntheticEntry(p.isDir))
		}
	case fuse.Mknod, fuse.Mkdir:
		q.Entry(q.syntheticEntry(q.Op == fuse.Mkdir))
	case fuse.Getattr, fuse.Setattr:
		a := syntheticAttr(q.Node)
		if n != nil && !n.hasAttr() || n != nil && q.Op == fuse.Setattr && n.dir == nil {
			if e := q.hold(n, token.Read); e != 0 && !n.gone { // the kernel takes this size, whatever it has
				return e
			}
		}
		if n != nil {
			if q.Op == fuse.Setattr {
				return q.answerSetattr(n)
			}
			a = n.reportedAttr()
			a.Size = q.unchangedSize(n)
		}
		q.Attr(&a, 0)
	case fuse.Open:
		o := fuse.Opened{How: fuse.OpenKeepCache | fuse.OpenDirect | fuse.OpenNoFlush}
		if n != nil && n.wb != nil {
			o = fuse.Opened{How: fuse.OpenPassthrough | fuse.OpenNoFlush, Backing: n.backing}
		}
		q.Opened(o)
	case fuse.Getxattr:
		return unix.ENODATA
	case fuse.Rename, fuse.Rename2:
		// What the kernel believes it would go on believing under the new name. After ESTALE it asks.
		in := q.NodeIn()
		if !q.replayTargets[replayName{q.Node, q.Name}].lookedUp ||
			in.Flags&unix.RENAME_EXCHANGE != 0 && !q.replayTargets[replayName{in.Node, q.Name2}].lookedUp {
			return unix.ESTALE
		}
	case fuse.Unlink, fuse.Rmdir, fuse.Release, fuse.Flush:
	default:
		return unix.ESTALE
	}
	return 0
}

// unchangedSize returns the size for an answer that must not change the kernel's. It may release Client.mu.
func (q *request) unchangedSize(n *inode) uint64 {
	if !n.sizeUnsettled() {
		return n.reportedAttr().Size
	}
	q.detach()
	return q.kernelSize(n)
}

func (q *request) syntheticEntry(isDir bool) *fuse.Entry {
	e := &fuse.Entry{Node: syntheticBase + 2*q.Unique} // new each time
	if isDir {
		e.Node++
	}
	e.Attr = syntheticAttr(e.Node)
	return e
}

func syntheticAttr(node uint64) fuse.Attr {
	if node&1 != 0 {
		return fuse.Attr{Mode: unix.S_IFDIR | 0o700, Nlink: 2}
	}
	return fuse.Attr{Mode: unix.S_IFREG | 0o600, Nlink: 1}
}
