// Package rate provides rate and concurrency limits. A token bucket allows a burst and then one operation per
// period, either overall (Bucket) or per key (Each). Places limits concurrent use, overall and per key.
//
// Requests may come from an attacker, so nothing blocks or grows without bound. The package has no clock and no
// goroutines. Buckets have no lock: the caller supplies the time and serialises its calls. Places has a leaf lock.
package rate

import "time"

// Bucket is a limit, and what is left of it. A new one is full.
type Bucket struct {
	Burst int           // at once
	Every time.Duration // and one more after each

	full time.Time // when it is full again
}

// Take reports whether one more is allowed now.
func (b *Bucket) Take(now time.Time) bool {
	if b.full.Before(now) {
		b.full = now
	}
	if b.full.Sub(now) > time.Duration(b.Burst-1)*b.Every {
		return false
	}
	b.full = b.full.Add(b.Every)
	return true
}

// Each is a bucket for each of many.
type Each[K comparable] struct {
	Of  Bucket // a full one
	Max int    // are counted
	// Replace has one more take the place of the one that comes closest to a full bucket. Otherwise
	// it is refused until there is a full one.
	Replace bool

	buckets map[K]*Bucket
}

// Take reports whether one more is allowed now for key.
func (e *Each[K]) Take(key K, now time.Time) bool {
	b := e.buckets[key]
	if b == nil {
		if e.buckets == nil {
			e.buckets = map[K]*Bucket{}
		}
		if len(e.buckets) >= e.Max && !e.forget(now) {
			return false
		}
		full := e.Of
		b = &full
		e.buckets[key] = b
	}
	return b.Take(now)
}

// forget makes room, if it can. Who has a full bucket loses nothing by it.
func (e *Each[K]) forget(now time.Time) bool {
	var first K
	for key, b := range e.buckets {
		if !b.full.After(now) {
			delete(e.buckets, key)
		} else if f := e.buckets[first]; f == nil || b.full.Before(f.full) {
			first = key
		}
	}
	if e.Replace && len(e.buckets) >= e.Max {
		delete(e.buckets, first)
	}
	return len(e.buckets) < e.Max
}
