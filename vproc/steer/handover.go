package steer

// Resumable reports whether the next Steering would recover everything that processes depend on.
func (s *Steering) Resumable() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.relays)+len(s.forwarders)+len(s.draining)+len(s.files)+len(s.guestFiles) == 0
}
