package fifo

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/retry"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

// A migration copies the content of a FIFO while its reader is frozen. Data that is written between the copy and the
// commit would be lost, so the migration holds the FIFO: opens on this node, and links to and from other nodes, wait.
// That also keeps a new reader from taking the end of a frozen writer for end of file.

// holdTimeout is how long a hold waits for the opens that are in progress.
const holdTimeout = 500 * time.Millisecond

// holdKind is the kind of the relay.Record that keeps a hold and its connection for the next daemon.
const holdKind = "fifo hold"

// hold is a migration's claim on a FIFO.
type hold struct {
	File  special.FifoID
	Owner int32 // the process that has requested it

	released chan struct{}
}

func (h *hold) inode() inode {
	return inode{unix.Major(h.File.Device), unix.Minor(h.File.Device), h.File.Inode}
}

// addHold makes opens wait until release is called.
func (s *fifos) addHold(h *hold) (release func()) {
	h.released = make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holds[h] = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.holds, h)
		close(h.released)
	}
}

// serveHold serves special.MethodHoldFifo.
func (s *fifos) serveHold(ctx context.Context, call *api.Call, file special.FifoID) error {
	if !call.Peer.Root() {
		return errno.New(errno.Permission, call.Method, 0, "only root may do this")
	}
	h := &hold{File: file, Owner: call.Peer.PID}
	release := s.addHold(h)
	own, record, err := s.grant(ctx, call, h)
	if err != nil {
		release()
		return err
	}
	s.keepHold(own, record, release)
	return nil
}

// grant confirms a hold to its owner, and returns a duplicate of the connection.
func (s *fifos) grant(ctx context.Context, call *api.Call, h *hold) (*os.File, *relay.Record, error) {
	if !s.awaitOpens(ctx, h) {
		return nil, nil, errno.New(errno.Unavailable, "", 0, "another process is opening the FIFO")
	}
	linked, err := s.awaitDelivery(ctx, h)
	if err != nil {
		return nil, nil, err
	}
	conn, err := call.Upgrade(special.Held{Linked: linked})
	if err != nil {
		return nil, nil, err
	}
	own, record := -1, s.relay.NewRecord(holdKind)
	if err = sys.Control(conn.(syscall.Conn), func(fd int) (err error) {
		if err = record.Store(h, fd); err == nil {
			own, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		}
		return err
	}); err != nil {
		record.Drop()
		return nil, nil, err
	}
	_, _ = conn.Write([]byte{0}) // keepHold notices if the owner has gone
	return os.NewFile(uintptr(own), holdKind), record, nil
}

// restoreHold takes over a hold of the previous daemon.
func (s *fifos) restoreHold(record *relay.Record, h *hold, fds []int) {
	if len(fds) == 0 {
		record.Drop()
		return
	}
	s.keepHold(os.NewFile(uintptr(fds[0]), holdKind), record, s.addHold(h))
}

// keepHold releases a hold when its non-blocking connection ends. If the daemon stops first, the hold stays.
func (s *fifos) keepHold(conn *os.File, record *relay.Record, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		_ = conn.Close()
		return
	}
	s.wg.Go(func() {
		defer context.AfterFunc(s.ctx, func() { _ = conn.Close() })()
		if _, _ = io.Copy(io.Discard, conn); s.ctx.Err() == nil {
			record.Drop()
			release()
		}
		_ = conn.Close()
	})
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
		if !slices.ContainsFunc(opening, func(f *fifo) bool { return f.is(h.inode()) && s.isOpening(f, h) }) {
			return true
		}
	}
	return false
}

// awaitDelivery reports whether a held FIFO has a link to readers on another node. It waits until that node has all
// the data, which the writes from the job's next node must not overtake.
func (s *fifos) awaitDelivery(ctx context.Context, h *hold) (linked bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	s.mu.Lock()
	sending := slices.DeleteFunc(slices.Collect(maps.Values(s.table)), func(f *fifo) bool {
		return f.outlet == nil && f.leftovers[s.host.Self] == nil
	})
	s.mu.Unlock()
	i := slices.IndexFunc(sending, func(f *fifo) bool { return f.is(h.inode()) })
	if i < 0 {
		return false, nil
	}
	for range retry.Until(ctx, lookTime, settlePoll) {
		s.mu.Lock()
		w, left := sending[i].outlet, sending[i].leftovers[s.host.Self]
		if s.mu.Unlock(); w == nil && left == nil {
			return false, nil
		} else if w == nil {
			continue
		}
		if unread, open := w.Unread(); open && unread == 0 {
			if inFlight, err := w.Sync(ctx); err == nil && !inFlight && !w.Ending() {
				return true, nil
			}
		}
	}
	return false, errno.New(errno.Unavailable, "", 0, "its reader on another node has not taken all its data")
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
	return unix.Access(fmt.Sprintf("/proc/%d/task/%d", h.Owner, o.TID), unix.F_OK) == nil
}

// isHeldBy reports whether a process holds a fifo. It opens that only to copy the content.
func (s *fifos) isHeldBy(f *fifo, pid int) bool {
	s.mu.Lock()
	holds := slices.Collect(maps.Keys(s.holds))
	s.mu.Unlock()
	return slices.ContainsFunc(holds, func(h *hold) bool { return int(h.Owner) == pid && f.is(h.inode()) })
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
		i := slices.IndexFunc(holds, func(h *hold) bool { return f.is(h.inode()) })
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
