package client

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// ownership is what the kernel checks without a request: the owner for chmod(2) and chown(2), the set-ID bits for
// link(2), and the sticky bit for setxattr(2).
type ownership struct{ uid, gid, bits uint32 }

func (n *inode) ownership() ownership {
	bits := n.attr.Mode & (setID | unix.S_ISVTX)
	if bits&unix.S_ISGID != 0 {
		bits |= n.attr.Mode & unix.S_IXGRP
	}
	return ownership{n.attr.UID, n.attr.GID, bits}
}

// publishOwnership waits until the other kernels that have a held file know its ownership, if that has changed.
// before is nil if unknown.
func (q *request) publishOwnership(n *inode, before *ownership) unix.Errno {
	if before != nil && *before == n.ownership() || n.others&rpc.Known == 0 || !q.features.Has(rpc.Sharing) {
		return 0
	}
	_, e := q.call(&rpc.Request{Op: rpc.Reowned, File: n.handle}, n.noteOthers)
	return noRestart(e)
}

// handleOwnership gives the kernel new attributes, except for the size. It releases Client.mu.
func (c *Client) handleOwnership(n *inode, attr *rpc.Attr) {
	if c.sleepWhileResizing(n); n.token != token.None || n.id == 0 {
		return
	}
	n.resizing = true
	if size := c.kernelSize(n); n.token == token.None {
		n.updateAttr(attr)
		n.markSizeStale()
		n.reportedSize = size
		c.confirmAttr(n)
	}
	n.resizing = false
	n.changed.wake()
}
