package cfstest_test

import (
	"testing"

	"ssi/cfs/cfstest"
)

// A lock that is asked for while its owner lets go of earlier ones still ends with its file. The kernel names an open
// file by its address, which the next one mostly gets.
func TestLockBesideClose(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{})
	for name, calls := range map[string][2]string{
		"flock": {"flock(g, LOCK_EX)", "flock(f, LOCK_EX | LOCK_NB)"},
		"OFD":   {"lock(g, F_WRLCK, how=F_OFD_SETLKW)", "lock(f, F_WRLCK)"},
	} {
		t.Run(name, func(t *testing.T) {
			other, a := newActor(t, c.Dir(2)), newActor(t, c.Dir(1))
			take := `g = rw("f"); ` + calls[0]
			a.do("os.sched_setaffinity(0, [min(os.sched_getaffinity(0))]); "+take, "ok")
			c.Do(cfstest.Silence(1))
			a.block("os.close(g); " + take)
			c.Do(cfstest.Mend(1))
			a.ends("ok")
			other.do(calls[1], "EAGAIN")
			a.kill()
			other.soon(calls[1], "ok")
		})
	}
	t.Run("another thread", func(t *testing.T) {
		other, a := newActor(t, c.Dir(2)), newActor(t, c.Dir(1))
		other.soon("lock(f, F_WRLCK, 0, 1)", "ok")
		a.do("import threading; w = threading.Thread(target=lock, args=(f, F_WRLCK, 0, 1, F_SETLKW)); w.start()", "ok")
		a.soon(`open(f"/proc/{w.native_id}/wchan").read()`, "request_wait_answer")
		a.do("os.close(os.dup(f))", "ok")
		other.do("lock(f, F_UNLCK)", "ok")
		a.do("w.join(); os.close(f)", "ok")
		other.do("lock(f, F_WRLCK)", "ok")
	})
}
