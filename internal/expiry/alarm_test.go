package expiry

import (
	"context"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// needRealTime skips the test without root, and locks it to its thread.
func needRealTime(t *testing.T) {
	testkit.NeedRoot(t, "it uses real-time scheduling")
	runtime.LockOSThread()
}

func ownAttr(t *testing.T) unix.SchedAttr {
	attr, err := unix.SchedGetAttr(0, 0)
	testkit.Must(t, err)
	return *attr
}

func TestAlarmRaisesAndRestoresPriority(t *testing.T) {
	needRealTime(t)
	testkit.Must(t, unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), 3))
	before := ownAttr(t)
	a, err := NewAlarm()
	testkit.Must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- a.Run(ctx) }()

	testkit.Eventually(t, "this thread runs in real time", func() bool {
		testkit.Must(t, a.Set(sys.Boottime()))
		return ownAttr(t).Policy == unix.SCHED_RR
	})
	testkit.Must(t, a.Set(sys.Boottime()+time.Hour))
	testkit.Eventually(t, "this thread has its old attributes", func() bool { return ownAttr(t) == before })
	cancel()
	testkit.Must(t, testkit.Receive(t, "Run returns", done))
}

func TestChildDoesNotInheritPriority(t *testing.T) {
	needRealTime(t)
	threads := raised{}
	defer threads.restore()
	testkit.Must(t, threads.raise(unix.Gettid()))
	out, err := exec.Command("sh", "-c", "chrt -p $$").Output()
	if err != nil || !strings.Contains(string(out), "SCHED_OTHER") {
		t.Errorf("the child reports %q, %v", out, err)
	}
}
