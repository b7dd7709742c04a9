package rate

import (
	"testing"

	"ssi/internal/testkit"
)

func TestQueueServesUsersInTurn(t *testing.T) {
	q := NewQueue[uint32](16)
	for _, item := range []uint32{10, 11, 12, 20, 21, 0} {
		q.Put(item/10, item)
	}
	for _, want := range []uint32{10, 20, 0, 11, 21, 12} {
		if got, ok := q.Get(t.Context()); !ok || got != want {
			t.Fatalf("got %d, %v, want %d", got, ok, want)
		}
	}
	if got, ok := q.Get(testkit.Canceled()); ok {
		t.Errorf("got %d from an empty queue", got)
	}
}
