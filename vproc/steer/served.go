package steer

import "fmt"

// Served describes the files and relays that would fail for migrated processes if this node were switched off.
func (s *Steering) Served() (what []string) {
	links := s.c.Links != nil && s.c.Links.InUse()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.files) > 0 {
		what = append(what, fmt.Sprintf("%d files that are open in migrated processes", len(s.files)))
	} else if links || len(s.relays) > 0 {
		what = append(what, "pipes or Unix sockets that are relayed for migrated processes")
	}
	return what
}
