package rate

// Shares divides a resource among users. A user other than root may hold up to three quarters of what the other users
// have left, and the last sixteenth is reserved for root. The caller provides locking.
type Shares struct {
	total int
	held  map[uint32]int
}

// Allows reports whether a user may take another of limit units.
func (s *Shares) Allows(uid uint32, limit int) bool {
	free := Available(uid, limit) - s.total
	if uid == 0 {
		return free > 0
	}
	return s.held[uid] < 3*free
}

// Add charges a unit to a user, even beyond the user's share.
func (s *Shares) Add(uid uint32) {
	if s.held == nil {
		s.held = map[uint32]int{}
	}
	s.total++
	s.held[uid]++
}

// Remove undoes Add.
func (s *Shares) Remove(uid uint32) {
	s.total--
	if s.held[uid]--; s.held[uid] == 0 {
		delete(s.held, uid)
	}
}
