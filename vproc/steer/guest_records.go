package steer

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	"ssi/internal/id"
	"ssi/internal/proc"
)

// A crash cuts the guests off if their namespace cannot be recovered. Their owners cannot tell that from a broken
// tunnel, and would keep the ports reserved and the peers waiting. So Config.OwnersDir has a file for each owner that
// may have routes to this node.

func (s *Steering) recordOwner(owner id.Node) error {
	if s.c.OwnersDir == "" {
		return nil
	}
	return os.WriteFile(filepath.Join(s.c.OwnersDir, owner.String()), nil, 0o600)
}

func (s *Steering) forgetOwner(owner id.Node) {
	if s.c.OwnersDir != "" {
		_ = os.Remove(filepath.Join(s.c.OwnersDir, owner.String())) // a leftover only causes an extra report
	}
}

// ReportLostGuests starts to tell the owners of unrecovered guests that those sockets are gone. It is called
// once, before any migration.
func (s *Steering) ReportLostGuests() error {
	if err := os.MkdirAll(s.c.OwnersDir, 0o700); err != nil {
		return err
	}
	owners, err := proc.Numbers(s.c.OwnersDir)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, owner := range owners {
		if s.guests[id.Node(owner)] != nil {
			continue
		}
		g, failed := s.guestOf(id.Node(owner))
		if err = errors.Join(err, failed); failed == nil {
			g.moves, g.used, g.crashed = 0, time.Now(), true
			g.tunnel.send(frameLost)
		}
	}
	return err
}
