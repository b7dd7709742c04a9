package dlm

import (
	"time"

	"ssi/internal/rate"
)

const (
	// maxRanges is the number of locked ranges that users share in the cluster. They fill a third of the registry at
	// most.
	maxRanges = 1 << 16
	// usageLifetime is how long the locks of other nodes may go uncounted.
	usageLifetime = time.Second
)

// usage counts the locked ranges of each user in all files.
type usage struct {
	ranges  rate.Shares
	counted time.Time
}

// replace records a change in the locks of one file.
func (u *usage) replace(before, after locks) {
	for _, l := range before {
		u.ranges.Remove(l.UID)
	}
	for _, l := range after {
		u.ranges.Add(l.UID)
	}
}

// hasRoom reports whether a user may lock n more ranges. Only the registry limits root.
func (r *records) hasRoom(uid uint32, n int) (bool, error) {
	if uid == 0 || n <= 0 {
		return true, nil
	}
	if time.Since(r.usage.counted) > usageLifetime {
		entries, _, err := r.view.List(locksPrefix, 0, "")
		if err != nil {
			return false, err
		}
		r.usage = usage{}
		for _, e := range entries {
			held, _ := r.held(e.Key) // a malformed key fails only the requests for its file
			r.usage.replace(nil, held)
		}
		r.usage.counted = time.Now()
	}
	return r.usage.ranges.AllowsN(uid, n, maxRanges), nil
}
