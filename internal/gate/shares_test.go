package gate

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

func TestCallShares(t *testing.T) {
	g := &Gate{limits: limits{user: userCalls}}
	testkit.CheckShareSize(t, 256, func(uid uint32) func() {
		if g.users.Taken() == slots-maxLooks || !g.enter(uid, false) {
			return nil
		}
		return func() { g.users.Give(uid) }
	})
}

func TestCallsOfManyUsers(t *testing.T) {
	g := &Gate{limits: limits{user: userCalls}}
	fill := func(uid uint32) (n int) {
		for g.users.Taken() < slots-maxLooks && g.enter(uid, false) {
			n++
		}
		return n
	}
	for uid := uint32(1); uid <= 100; uid++ {
		if fill(uid) == 0 && uid <= 10 {
			t.Errorf("user %d got no slot", uid)
		}
	}
	if fill(0) == 0 {
		t.Error("root got no slot")
	}
}

// Once the common slots for calls such as statfs are in use, such a call is charged to its user.
func TestPathCallShares(t *testing.T) {
	greedy, other, root := caller(t), caller(t), caller(t)
	_, addr := hangingPage(t, greedy)
	wait(t, greedy.order(order{Become: &[2]int{5001, 5001}}))
	wait(t, other.order(order{Become: &[2]int{5002, 5002}}))
	kept := map[uint64]*os.File{1: greedy.listener, 2: other.listener, 3: root.listener}
	g := openWith(t, Config{Handler: &recorder{}, Kept: kept}, limits{1, callTime, lateTime})
	defer greedy.kill() // the gate cannot close while it reads the page
	for range maxLooks + 1 {
		greedy.order(order{Nr: unix.SYS_STATFS, Args: [6]uint64{addr, addr}})
	}
	testkit.Eventually(t, "a charged call", func() bool { return g.users.Taken() == 1 })
	getsid := func(p *program) unix.Errno { return p.call(unix.SYS_GETSID, [6]uint64{foreignPID(1)}).Errno }
	if got := [3]unix.Errno{getsid(greedy), getsid(other), getsid(root)}; got != [3]unix.Errno{unix.EAGAIN, 0, 0} {
		t.Errorf("the user, another user and root got the errors %d", got)
	}
}

func newTestDesk(t *testing.T) *Desk {
	d, err := NewDesk(DeskConfig{Node: testNode(), Journal: filepath.Join(t.TempDir(), "journal")})
	testkit.Must(t, err)
	t.Cleanup(func() { _, _ = d.ids.close(), unix.Munmap(d.journal) })
	return d
}

func TestBlockedCallShares(t *testing.T) {
	d := newTestDesk(t)
	testkit.CheckShareSize(t, 1024, func(uid uint32) func() {
		_, end, e := (&Call{desk: d}).Wait(t.Context(), uid)
		if e != 0 && e != unix.ENOMEM {
			t.Errorf("user %d, one call too many: %v", uid, e)
		}
		return end
	})
}

// MayWait identifies the caller itself, and uses the same share as Wait.
func TestMayWaitChargesCaller(t *testing.T) {
	d := newTestDesk(t)
	for range deskUserCalls - 1 {
		_, end, _ := (&Call{desk: d}).Wait(t.Context(), 5001)
		t.Cleanup(end)
	}
	for _, c := range []struct {
		uid  int
		want bool
	}{{5001, true}, {5001, false}, {5002, true}, {0, true}} {
		p := caller(t)
		wait(t, p.order(order{Become: &[2]int{c.uid, c.uid}}))
		p.order(order{Nr: unix.SYS_GETSID, Args: [6]uint64{foreignPID(1)}})
		listener := &held{fd: int(p.listener.Fd())}
		var n sys.Notification
		testkit.Eventually(t, "an intercepted call", func() bool {
			ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(listener.fd), Events: unix.POLLIN}}, 0)
			return ready == 1 && sys.ReceiveNotification(listener.fd, &n) == nil
		})
		if got := (&Call{desk: d, held: listener, id: n.ID, TID: int(n.TID)}).MayWait(); got != c.want {
			t.Errorf("user %d may wait: %v, want %v", c.uid, got, c.want)
		}
	}
}
