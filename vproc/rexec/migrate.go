package rexec

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
)

// HandleMigrate serves the method api.ProcessMigrate.
func (s *Server) HandleMigrate(ctx context.Context, call *api.Call, in api.MigrateProcess) error {
	if !in.To.Valid() || in.PID <= 0 {
		return errno.New(errno.Invalid, "", 0, "a process and a node are needed")
	}
	if !slices.Contains([]string{"", api.MemoryFull, api.MemoryPre, api.MemoryPost}, in.Memory) {
		return errno.New(errno.Invalid, "", 0, "memory is sent as full, pre or post, not as %q", in.Memory)
	}
	m := &departure{moveOrder: moveOrder{MigrateProcess: in, By: call.Peer}}
	if err := s.migrate(ctx, m); err != nil {
		return errno.New(errno.KindOf(err), "", 0, "process %d does not move: %w", in.PID, err)
	}
	return call.Reply(m.result)
}

// migrate moves a process that runs on this node, or leaves it as it was.
func (s *Server) migrate(ctx context.Context, m *departure) error {
	order := m.moveOrder
	err := s.attempt(ctx, m)
	if errno.Is(err, errno.Stale) && m.Call == nil && m.Memory != api.MemoryPre { // see sendAhead
		*m = departure{moveOrder: order}
		m.Whole = true
		err = s.attempt(ctx, m)
	}
	return err
}

func (s *Server) attempt(ctx context.Context, m *departure) error {
	if err := s.check(m); err != nil || m.To == s.c.Node {
		return err
	}
	if err := s.beginMove(m); err != nil {
		return err
	}
	defer s.endMove(m.PID)
	m.Guest = s.c.Places.Here(m.PID)
	return s.withTarget(ctx, m)
}

// check completes an order, and refuses what it can while the process runs.
func (s *Server) check(m *departure) error {
	m.result = api.Migration{PID: m.PID, From: s.c.Node, To: m.To}
	_, _ = rand.Read(m.Token[:]) // never fails
	// One that has just arrived runs a moment before this daemon knows, and before its last move from here has ended.
	if !soon(s.ctx, failTime, func() bool { return m.PID.Home() == 0 || !s.c.Places.Hidden(m.PID) }) {
		return errno.New(errno.NotFound, "", s.c.Node, "it does not run on this node")
	}
	if m.Call != nil {
		soon(s.ctx, failTime, func() bool { return !s.isMoving(m.PID) })
	}
	own, err := s.own.Privileges()
	if err != nil {
		return err
	}
	m.Filters = own.Filters + 1
	view, err := s.c.View()
	if err != nil {
		return err
	}
	defer func() { _ = view.Close() }()
	if m.View, err = sys.Inode(int(view.Fd())); err != nil {
		return err
	}
	return cmp.Or(m.allowed(), image.Unfit(int(m.PID), m.Filters), m.inSpace())
}

// withTarget gives the order while there is a stream to the target.
func (s *Server) withTarget(ctx context.Context, m *departure) error {
	opening, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	conn, err := s.c.Peers.OpenBulk(opening, m.To, Moves, nil)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	m.over(conn)
	defer m.hangUp()
	return s.order(m)
}

// beginMove notes that a process is leaving; endMove follows.
func (s *Server) beginMove(m *departure) (err error) {
	if m.Inode, err = inodeOf(m.PID); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.moving[m.PID] {
		return errno.New(errno.Exists, "", 0, "it is being moved")
	}
	if len(s.moving) >= maxMoves {
		return errno.New(errno.Full, "", s.c.Node, "%d processes are leaving, which is the limit; try again", maxMoves)
	}
	s.moving[m.PID] = true
	return nil
}

// inodeOf is that of the pidfd of a process.
func inodeOf(pid id.PID) (uint64, error) {
	pidfd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(pidfd) }()
	return sys.Inode(pidfd)
}

func (s *Server) isMoving(pid id.PID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.moving[pid]
}

// soon waits for a state of another process that announces it to nobody, and reports whether it has come in time.
func soon(ctx context.Context, limit time.Duration, is func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for range retry.Until(ctx, 200*time.Microsecond, 10*time.Millisecond) {
		if is() {
			return true
		}
	}
	return false
}

func (s *Server) endMove(pid id.PID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.moving, pid)
}
