package rate

// Shares divides a resource among users. A user other than root may hold up to three quarters of what the other users
// have left, and the last sixteenth is reserved for root. The caller provides locking.
type Shares struct {
	total int
	held  map[uint32]int
}

// Allows reports whether a user may take another of limit units.
func (s *Shares) Allows(uid uint32, limit int) bool { return s.AllowsN(uid, 1, limit) }

// AllowsN reports whether a user may take n more of limit units. It is true if n is not positive.
func (s *Shares) AllowsN(uid uint32, n, limit int) bool {
	free := Available(uid, limit) - s.total - (n - 1) // before the last unit is taken
	return n <= 0 || free > 0 && (uid == 0 || s.held[uid]+n-1 < 3*free)
}

// Add charges a unit to a user, even beyond the user's share.
func (s *Shares) Add(uid uint32) { s.AddN(uid, 1) }

// Remove undoes Add.
func (s *Shares) Remove(uid uint32) { s.AddN(uid, -1) }

// Reset returns all units.
func (s *Shares) Reset() {
	s.total = 0
	clear(s.held)
}

// AddN is Add for n units. A negative n returns units.
func (s *Shares) AddN(uid uint32, n int) {
	if s.held == nil {
		s.held = map[uint32]int{}
	}
	s.total += n
	if s.held[uid] += n; s.held[uid] == 0 {
		delete(s.held, uid)
	}
}
