package steer

import "golang.org/x/sys/unix"

// Resumable reports whether the next Steering would recover everything that processes depend on. That excludes
// named datagram sockets, and files that are served from here, because an append in progress would fail.
func (s *Steering) Resumable() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.forwarders {
		if f.Type == unix.SOCK_DGRAM {
			return false
		}
	}
	return len(s.files) == 0 && s.datagramSockets.Load() == 0
}
