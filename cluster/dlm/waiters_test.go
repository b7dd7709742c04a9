package dlm

import (
	"os/exec"
	"syscall"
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

// A lock is charged to the user of the process that requests it.
func TestUserOf(t *testing.T) {
	testkit.NeedRoot(t, "starts processes as other users")
	for _, uid := range []uint32{5001, 5002} {
		cmd := exec.CommandContext(t.Context(), "sleep", "600")
		cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid}}
		testkit.Must(t, cmd.Start())
		if got := userOf(uint32(cmd.Process.Pid)); got != uid {
			t.Errorf("a process of user %d is charged to %d", uid, got)
		}
		testkit.Must(t, cmd.Process.Kill())
		_ = cmd.Wait() // it reports the signal
	}
}
