package rate

// Quota is like Shares, but gives each user a fixed maximum. It is safe for concurrent use.
type Quota struct{ Places[uint32] }

// Take takes one of limit units, and reports whether it could. A user other than root may hold up to each.
func (q *Quota) Take(uid uint32, limit, each int) bool {
	if uid == 0 {
		each = limit
	}
	return q.Places.Take(uid, Available(uid, limit), each)
}

// Available returns the part of limit that is open to a user. The last sixteenth is reserved for root.
func Available(uid uint32, limit int) int {
	if uid == 0 {
		return limit
	}
	return limit - limit/16
}
