package client

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// replayGID is the group ID of the replay thread. It tells the client, even after a restart, that the thread's
	// requests must only be simulated.
	replayGID = 1<<32 - 3
	// syntheticBase is the first node ID of synthetic inodes, which do not exist on the server. Odd IDs are
	// directories.
	syntheticBase = 1 << 62
	// placeholderDir replaces any directory that the kernel does not know. Its name is rpc.StateDir.
	placeholderDir = syntheticBase + 1
)

// replayName is a name in the directory with the given node ID.
type replayName struct {
	dir  uint64
	name string
}

// replayTarget is what a lookup by the replay thread returns for a name.
type replayTarget struct {
	inode    *inode // nil for a synthetic inode
	isDir    bool
	links    uint32 // link count to report; 0 means the inode's own
	lookedUp bool   // the replay has looked the name up, so its dentry is not cached
}

// addReplayTarget sets what the replay finds under a name. A synthetic inode disturbs no real file. The real inode is
// needed if it is watched or its name may be in use.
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
	}
	c.replayTargets[at] = p
	return at
}

// simulate answers a request from the replay thread or for a synthetic inode. The kernel may cache none of the
// replies.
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
			if p.isDir {
				p.inode.parent = nil // the kernel moves the directory to this name
			}
			e := q.entry(p.inode)
			q.awaitUnlinker(p.inode)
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
			if e := q.hold(n, token.Read); e != 0 && !n.gone { // the kernel accepts this size unconditionally
				return e
			}
		}
		if n != nil {
			if q.Op == fuse.Setattr {
				return q.answerSetattr(n)
			}
			q.awaitUnlinker(n)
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
		// A cached dentry would stay valid under the new name. ESTALE makes the kernel look it up first.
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

func (q *request) syntheticEntry(isDir bool) *fuse.Entry {
	e := &fuse.Entry{Node: syntheticBase + 2*q.Unique} // a new ID each time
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
