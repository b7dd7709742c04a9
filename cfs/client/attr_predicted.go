package client

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// predictedState lets stat(2) of a directory, a new file or a temporary file return without waiting for the server,
// which alone can set the ctime and the size of a directory. The client reports values of its own instead, and keeps
// them until the file changes again or another node uses it: tar(1) fails if they change while it reads the file.
// Programs record the ctimes of other files for a long time, so those must be the server's.
type predictedState struct {
	// temporary is set for a file that was created as by mkstemp(3) or tmpfile(3). It ends with the write token, with
	// a hole, and with any change except a write, a truncation and the removal.
	temporary  bool
	fixedCtime time.Time // the ctime to report; zero for the server's
	fixedSize  uint64    // the size to report for a directory with a fixedCtime
	ctimeFloor time.Time // the latest ctime that may have been reported before the last change
}

// createsTemporary reports whether a request creates a file as mkstemp(3) or tmpfile(3) does.
func createsTemporary(op fuse.Op, in fuse.OpenIn) bool {
	return op == fuse.Tmpfile || op == fuse.Create && in.Flags&unix.O_EXCL != 0 && in.Mode&0o7777 == 0o600
}

// resetPrediction is called when a change of n is recorded, before n.attr shows it.
func (n *inode) resetPrediction(r *rpc.Request) {
	if !n.temporary {
		n.fixedCtime = time.Time{}
		if n.dir != nil {
			n.attr.Ctime = time.Now()
		}
		return
	} else if r.Op == rpc.Create {
		return
	}
	floor := later(n.ctimeFloor, later(n.fixedCtime, n.attr.Ctime))
	n.predictedState = predictedState{ctimeFloor: floor, temporary: r.Op == rpc.Unlink ||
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

// applyPrediction puts the predicted values into an answer for the kernel.
func (n *inode) applyPrediction(a *fuse.Attr) {
	const sectorsPerPage = pageSize / 512
	if last := n.lastChange; last != nil && n.fixedCtime.IsZero() && n.token == token.Write &&
		(n.dir != nil || last.op == rpc.Create) {
		n.fixedCtime, n.fixedSize = n.attr.Ctime, n.attr.Size
	}
	if !n.fixedCtime.IsZero() {
		if a.Ctime = n.fixedCtime; n.dir != nil {
			a.Size = n.fixedSize
		}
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
