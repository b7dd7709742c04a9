package uring

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"ssi/internal/sys"
)

const (
	// slowPosition is the number of no-ops that take some tens of milliseconds.
	slowPosition = 1_000_000
	// maxFrozen is the number of no-ops that a frozen process may wait for. They take a few seconds.
	maxFrozen = 50_000_000
	// maxSpares is the number of rings that can be prepared at a time.
	maxSpares = 1024
)

// IsSlow reports whether making the ring would lengthen a freeze noticeably.
func (r *Ring) IsSlow() bool { return r.Position > slowPosition }

// Order asks for a ring for a descriptor of a process.
type Order struct {
	PID, FD int
	Who     sys.Identity
	Ring
}

// Maker makes rings. Its zero value is ready, and it is safe for concurrent use.
type Maker struct {
	mu       sync.Mutex
	prepared map[*spare]Order
}

// Prepare does the slow part of Make in advance, for a ring that is still in use. It ignores the ring's memory. The
// caller must call discard, which frees the new ring unless Make has taken it.
func (m *Maker) Prepare(ctx context.Context, o Order) (discard func(), _ error) {
	s, err := o.create(o.Who)
	if err != nil {
		return nil, err
	}
	err = o.advance(ctx, s)
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil && len(m.prepared) >= maxSpares {
		err = errors.New("too many rings are prepared")
	}
	if err != nil {
		s.close()
		return nil, err
	}
	if m.prepared == nil {
		m.prepared = map[*spare]Order{}
	}
	m.prepared[s] = o
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if _, unused := m.prepared[s]; unused {
			delete(m.prepared, s)
			s.close()
		}
	}, nil
}

// take returns a ring that was prepared for an earlier state of o, or nil.
func (m *Maker) take(o Order) *spare {
	m.mu.Lock()
	defer m.mu.Unlock()
	for s, p := range m.prepared {
		if p.PID == o.PID && p.FD == o.FD && reflect.DeepEqual(p.Who, o.Who) && p.Flags == o.Flags &&
			p.SQEntries == o.SQEntries && p.CQEntries == o.CQEntries && p.Position <= o.Position {
			delete(m.prepared, s)
			return s
		}
	}
	return nil
}

// Make returns a descriptor of the ring, which the caller closes. It takes time in proportion to the requests since
// Prepare, or to all of them. If the process is frozen meanwhile, it fails rather than take long.
func (m *Maker) Make(ctx context.Context, o Order, frozen bool) (_ int, err error) {
	s := m.take(o)
	if s == nil {
		if s, err = o.create(o.Who); err != nil {
			return -1, err
		}
	}
	if missing := o.Position - s.position; frozen && missing > maxFrozen {
		err = fmt.Errorf("the ring has had %d requests that the target has not prepared for; try again", missing)
	} else if err = o.advance(ctx, s); err == nil {
		err = o.fill(s)
	}
	if err != nil {
		s.close()
		return -1, err
	}
	return s.fd, nil
}
