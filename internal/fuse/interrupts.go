package fuse

import (
	"context"
	"slices"
	"sync"
)

// interrupts is who is to be told that a signal ended the patience of a caller.
type interrupts struct {
	mu      sync.Mutex
	waiting map[uint64]context.CancelFunc // by the number of the request
	// interrupts of requests that nobody waits for yet: another reader may just have them
	early [16]uint64
}

func (i *interrupts) add(id uint64, cancel context.CancelFunc) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if earlier := i.waiting[id]; earlier != nil { // the request is being handled again
		i.waiting[id] = func() { earlier(); cancel() }
	} else {
		i.waiting[id] = cancel
	}
	if slices.Contains(i.early[:], id) {
		cancel()
	}
}

func (i *interrupts) remove(id uint64) {
	i.mu.Lock()
	cancel := i.waiting[id]
	delete(i.waiting, id)
	i.mu.Unlock()
	cancel()
}

// interrupt ends the wait of a request. The kernel goes on waiting for the answer.
func (i *interrupts) interrupt(id uint64) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if cancel := i.waiting[id]; cancel != nil {
		cancel()
		return
	}
	copy(i.early[1:], i.early[:])
	i.early[0] = id
}
