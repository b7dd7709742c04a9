package dlm

import (
	"testing"

	"ssi/internal/testkit"
)

func TestWaiterShares(t *testing.T) {
	q, refused := make(queue, maxRequests*slotSize), false
	same := func(pid uint32) uint32 { return pid }
	w := newWaiters(q, same)
	try := func(r request) (request, error) { return r.answer(busy), nil }
	testkit.CheckShareSize(t, 1023, func(uid uint32) func() {
		slot := len(w.users)
		request{Version: [3]uint32{1}, Op: opLock, Wait: true, PID: uid}.encode(q.free())
		testkit.Must(t, q.decide(slot, w, try))
		if q.slot(slot)[atDecided] == 0 {
			return func() {
				grant := func(r request) (request, error) { return r.answer(0), nil }
				testkit.Must(t, q.serve(w, grant, func([]byte) error { return nil }))
			}
		}
		refused = false
		w = newWaiters(q, same) // a restart refuses no other request, and keeps the shares
		testkit.Must(t, q.serve(w, try, func(b []byte) error {
			if refused || decode(b).Result != noRoom {
				t.Fatalf("unexpected answer %+v", decode(b))
			}
			refused = true
			return nil
		}))
		return nil
	})
}
