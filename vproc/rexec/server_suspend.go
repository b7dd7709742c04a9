package rexec

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/whole"
	"ssi/vproc/rexec/protocol"
)

// Freezer suspends and resumes the processes of other nodes' users (vproc/spawn.Guests).
type Freezer interface {
	Freeze() error
	Thaw() error
}

// errSuspended ends a relay without ending its command.
var errSuspended = errors.New("lost contact with the cluster")

// Suspend freezes the commands that run here for other nodes, and refuses new ones with cause until Unfence. Callers
// on both sides wait and reconnect. If the commands cannot be frozen, Suspend kills them like Fence.
func (s *Server) Suspend(cause string) {
	s.fence(cause)
	if !s.mayFreeze() {
		s.Fence(cause)
		return
	}
	if err := s.c.Freezer.Freeze(); err != nil { // works even if rexecd is hung
		s.log.Error("cannot freeze the commands of other nodes; killing them", "op", "cgroup.freeze", "err", err)
		s.Fence(cause)
		return
	}
	// The other nodes may close their ends unheard, and TCP would take long to notice.
	s.failAll(protocol.Failf(errno.Unavailable, s.c.Node, "%w: %s", errSuspended, cause),
		func(peer id.Node) bool { return peer != 0 })
}

// OutageWithin reports whether this node was out of contact with the cluster during the given period. The time before
// it first served does not count.
func (s *Server) OutageWithin(period time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.served && s.fenced != "" || time.Since(s.resumed) < period
}

func (s *Server) mayFreeze() bool {
	return s.c.Freezer != nil && (s.c.MayRollBack == nil || !s.c.MayRollBack())
}

// Renew passes the end of the node's lease, a sys.Boottime, to rexecd. rexecd freezes the commands of other nodes at
// that time, even if the node daemon hangs.
func (s *Server) Renew(until time.Duration) { s.daemon.renew(until) }

// incarnationPath returns the file that holds the Config.Incarnation in which the running commands started.
func (s *Server) incarnationPath() string { return filepath.Join(s.c.RunDir, "rexec-incarnation") }

func (s *Server) saveIncarnation() error {
	return whole.Write(s.incarnationPath(), 0o644, []byte(s.c.Incarnation))
}

// killExpired kills the commands of other nodes if this node has been declared dead since they started, and reports
// whether it has. Their callers have seen them die, so they must never be thawed.
func (s *Server) killExpired() (bool, error) {
	saved, err := os.ReadFile(s.incarnationPath())
	switch {
	case s.c.Incarnation == "" || string(saved) == s.c.Incarnation:
		return false, nil
	case errors.Is(err, fs.ErrNotExist), !s.mayFreeze(): // an older release does not update the file
		return false, s.saveIncarnation()
	case err != nil:
		return false, err
	}
	s.killGuests()
	return true, nil
}

func (s *Server) killGuests() {
	if err := s.c.Guests.Kill(); err != nil { // works even if rexecd is hung
		s.log.Error("cannot kill the commands of other nodes", "op", "cgroup.kill", "err", err)
	}
}
