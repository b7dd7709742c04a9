package sysv

import (
	"context"
	"maps"
	"slices"
	"sync"

	"ssi/internal/id"
)

// unchecked is the set of processes with adjustments that may have exited unnoticed, because iod has restarted or
// their Watch stream has broken. The zero value is empty.
type unchecked struct {
	mu  sync.Mutex
	all map[id.Node]map[*process]chan struct{} // by origin; remove closes the channel
}

func (u *unchecked) add(p *process) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.all == nil {
		u.all = map[id.Node]map[*process]chan struct{}{}
	}
	if u.all[p.key.origin] == nil {
		u.all[p.key.origin] = map[*process]chan struct{}{}
	}
	if set := u.all[p.key.origin]; set[p] == nil {
		set[p] = make(chan struct{})
	}
}

// remove is called when p was seen alive, or its adjustments have been applied.
func (u *unchecked) remove(p *process) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if set := u.all[p.key.origin]; set[p] != nil {
		close(set[p])
		delete(set, p)
	}
}

// await waits until the processes of a node that are now in the set have left it.
func (u *unchecked) await(ctx context.Context, origin id.Node) error {
	u.mu.Lock()
	pending := slices.Collect(maps.Values(u.all[origin]))
	u.mu.Unlock()
	for _, checked := range pending {
		select {
		case <-checked:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
