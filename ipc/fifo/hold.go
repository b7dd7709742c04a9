package fifo

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/retry"
	"ssi/internal/special"
)

// A migration copies the content of a FIFO while its reader is frozen. Data that is written between the copy and the
// commit would be lost, so the migration holds the FIFO: opens on this node, and links from other nodes, wait.

// holdTimeout is how long a hold waits for the opens that are in progress.
const holdTimeout = 500 * time.Millisecond

// hold is a migration's claim on a FIFO.
type hold struct {
	inode    inode
	owner    int32 // the process that has requested it
	released chan struct{}
}

// serveHold serves special.MethodHoldFifo. The hold ends with the caller's connection.
func (s *fifos) serveHold(ctx context.Context, call *api.Call, file special.FifoID) error {
	if !call.Peer.Root() {
		return errno.New(errno.Permission, call.Method, 0, "only root may do this")
	}
	h := &hold{inode: inode{unix.Major(file.Device), unix.Minor(file.Device), file.Inode}, owner: call.Peer.PID,
		released: make(chan struct{})}
	s.mu.Lock()
	s.holds[h] = true
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.holds, h)
		close(h.released)
	}()
	if !s.awaitOpens(ctx, h) {
		return errno.New(errno.Unavailable, "", 0, "another process is opening the FIFO")
	}
	conn, err := call.Upgrade(struct{}{})
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	_, _ = io.Copy(io.Discard, conn) // any end of the connection is the release
	return nil
}

// awaitOpens reports whether the opens that were admitted before a hold have completed in time. It ignores readers
// that are blocked in the kernel.
func (s *fifos) awaitOpens(ctx context.Context, h *hold) bool {
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	for range retry.Until(ctx, lookTime, settlePoll) {
		s.mu.Lock()
		opening := slices.DeleteFunc(slices.Collect(maps.Values(s.table)), func(f *fifo) bool {
			return f.entering == 0 && len(f.writers.openers)+len(f.readers.openers) == 0
		})
		s.mu.Unlock()
		if !slices.ContainsFunc(opening, func(f *fifo) bool { return f.is(h.inode) && s.isOpening(f, h) }) {
			return true
		}
	}
	return false
}

// isOpening reports whether a fifo has an open for which a hold must wait. It also forgets the readers that are
// through. After the commit they might be running, and so pass for being in their open.
func (s *fifos) isOpening(f *fifo, h *hold) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.readers.forget(h.owns)
	f.readers.busy()
	return f.entering > 0 || f.writers.busy()
}

// owns reports whether an opener is a thread of the hold's owner, whose opens never block.
func (h *hold) owns(o opener) bool {
	return unix.Access(fmt.Sprintf("/proc/%d/task/%d", h.owner, o.TID), unix.F_OK) == nil
}

// isHeldBy reports whether a process holds a fifo. It opens that only to copy the content.
func (s *fifos) isHeldBy(f *fifo, pid int) bool {
	s.mu.Lock()
	holds := slices.Collect(maps.Keys(s.holds))
	s.mu.Unlock()
	return slices.ContainsFunc(holds, func(h *hold) bool { return int(h.owner) == pid && f.is(h.inode) })
}

func (f *fifo) is(in inode) bool {
	own, known := inodeAt(unix.AT_FDCWD, string(f.file))
	return known && own == in
}

// enter waits until a fifo is not held. Later holds wait until leave is called.
func (s *fifos) enter(ctx context.Context, f *fifo) (leave func(), err error) {
	leave = func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		f.entering--
	}
	for {
		s.mu.Lock()
		f.entering++
		holds := slices.Collect(maps.Keys(s.holds))
		s.mu.Unlock()
		i := slices.IndexFunc(holds, func(h *hold) bool { return f.is(h.inode) })
		if i < 0 {
			return leave, nil
		}
		leave()
		select {
		case <-holds[i].released:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}
