package rate

import (
	"context"
	"slices"
	"sync"
)

// Queue is a bounded queue whose capacity is divided like Shares. Users are served in turn, and each user's items in
// order. It is safe for concurrent use.
type Queue[T any] struct {
	ready chan struct{} // one element per item

	mu    sync.Mutex
	users Shares
	queue fairQueue[T]
}

// NewQueue returns a queue for limit items.
func NewQueue[T any](limit int) *Queue[T] { return &Queue[T]{ready: make(chan struct{}, limit)} }

// Put adds an item, and reports whether the user had room for it.
func (q *Queue[T]) Put(uid uint32, item T) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.users.Allows(uid, cap(q.ready)) {
		return false
	}
	q.users.Add(uid)
	q.queue.push(uid, item)
	q.ready <- struct{}{}
	return true
}

// Get waits for the next item. It returns false if ctx ends first.
func (q *Queue[T]) Get(ctx context.Context) (item T, ok bool) {
	select {
	case <-q.ready:
	case <-ctx.Done():
		return item, false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	uid, item, ok := q.queue.pop(func(uint32) bool { return true })
	q.users.Remove(uid)
	return item, ok
}

// fairQueue serves users in turn. The caller provides locking and a limit.
type fairQueue[T any] struct {
	turns []uint32 // the users who have items
	items map[uint32][]T
}

func (q *fairQueue[T]) push(uid uint32, item T) {
	if q.items == nil {
		q.items = map[uint32][]T{}
	}
	if len(q.items[uid]) == 0 {
		q.turns = append(q.turns, uid)
	}
	q.items[uid] = append(q.items[uid], item)
}

// pop removes the oldest item of the next eligible user.
func (q *fairQueue[T]) pop(eligible func(uid uint32) bool) (uid uint32, item T, ok bool) {
	i := slices.IndexFunc(q.turns, eligible)
	if i < 0 {
		return 0, item, false
	}
	uid = q.turns[i]
	item = q.items[uid][0]
	q.turns = append(slices.Delete(q.turns, i, i+1), uid)
	q.remove(uid, 0)
	return uid, item, true
}

// remove deletes a user's item at index i.
func (q *fairQueue[T]) remove(uid uint32, i int) {
	if q.items[uid] = slices.Delete(q.items[uid], i, i+1); len(q.items[uid]) == 0 {
		delete(q.items, uid)
		q.turns = slices.DeleteFunc(q.turns, func(other uint32) bool { return other == uid })
	}
}
