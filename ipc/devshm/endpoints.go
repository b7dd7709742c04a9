package devshm

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/special"
)

// Each kernel has its own pipe or socket for a file, so only the node that has created a FIFO or socket may use it.
// FUSE has no request for such a use, but the permission check before it needs the attributes, which are never cached.

func (a *Attr) endpoint() bool { return a.kind() == unix.S_IFIFO || a.kind() == unix.S_IFSOCK }

// checkEndpoint fails with EREMOTE if the sender of a Getattr is about to use another node's FIFO or socket.
func (q request) checkEndpoint(a *Attr) error {
	creator := cmp.Or(id.Node(a.GetCreator()), homeOf(a.GetNode()), q.s.host.Self)
	if !a.endpoint() || creator == q.s.host.Self {
		return nil
	}
	use := special.Use{Fifo: a.kind() == unix.S_IFIFO, TID: int(q.PID)}
	if !use.Fifo && q.s.host.Life(creator).Err() != nil {
		return nil // the kernel reports a stale socket
	}
	q.Detach()
	for range retry.Until(q.ctx, 20*time.Microsecond, 10*time.Millisecond) {
		if use.Call = special.Doing(use.TID); use.Call == special.Running {
			continue
		}
		// A worker of io_uring has no user stack, and its operation is unknown.
		if use.Parse() || proc.ParseSyscall([]byte(use.Call)).SP == 0 {
			return unix.EREMOTE
		}
		return nil
	}
	return unix.EIO
}
