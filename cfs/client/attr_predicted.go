package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

// temporaryState lets stat(2) of a temporary file return without waiting for the server, which alone can set the
// ctime. The client reports a ctime of its own instead, and keeps it until the file changes again or another node uses
// it. Programs record the ctimes of other files to detect changes, so those must be the server's.
type temporaryState struct {
	// temporary is set for a file that was created as by mkstemp(3) or tmpfile(3). It ends with the write token, with
	// a hole, and with any change except a write, a truncation and the removal.
	temporary  bool
	fixedCtime time.Time // the ctime to report; zero for the server's
	ctimeFloor time.Time // the latest ctime that may have been reported before the last change
}

// createsTemporary reports whether a request creates a file as mkstemp(3) or tmpfile(3) does.
func createsTemporary(op fuse.Op, in fuse.OpenIn) bool {
	return op == fuse.Tmpfile || op == fuse.Create && in.Flags&unix.O_EXCL != 0 && in.Mode&0o7777 == 0o600
}

// noteTemporaryChange is called when a change of n is recorded, before n.attr shows it.
func (n *inode) noteTemporaryChange(r *rpc.Request) {
	if !n.temporary || r.Op == rpc.Create {
		return
	}
	floor := later(n.ctimeFloor, later(n.fixedCtime, n.attr.Ctime))
	n.temporaryState = temporaryState{ctimeFloor: floor, temporary: r.Op == rpc.Unlink ||
		r.Op == rpc.Write && r.Offset <= n.attr.Size ||
		r.Op == rpc.Setattr && r.Flags == rpc.SetSize|rpc.SetMtime && r.Length <= n.attr.Size}
	if r.Op == rpc.Unlink {
		n.attr.Ctime = r.Time
	}
}

// fixCtime chooses the ctime of a temporary file that has pending changes. It returns false for any other file.
func (n *inode) fixCtime() bool {
	if n.temporary && n.fixedCtime.IsZero() {
		n.fixedCtime = later(n.attr.Ctime, n.ctimeFloor.Add(1)) // the server's clock may be ahead
	}
	return n.temporary
}

// adjustTemporaryAttr puts the predicted ctime and block count into an answer for the kernel.
func (n *inode) adjustTemporaryAttr(a *fuse.Attr) {
	const sectorsPerPage = pageSize / 512
	if !n.fixedCtime.IsZero() {
		a.Ctime = n.fixedCtime
	}
	if n.temporary && n.pending > 0 {
		a.Blocks = (n.attr.Size + pageSize - 1) / pageSize * sectorsPerPage
	}
}

func later(a, b time.Time) time.Time {
	if a.Round(0).After(b) { // by the wall clock
		return a
	}
	return b
}
