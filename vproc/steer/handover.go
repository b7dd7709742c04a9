package steer

// Resumable reports whether the next Steering would recover everything that processes depend on. That excludes
// files that are served from here, because an append in progress would fail.
func (s *Steering) Resumable() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.files) == 0
}
