package sys

import (
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/testkit"

	"golang.org/x/sys/unix"
)

// TestHasten: a process in a hurry goes before others with all its threads, but what it
// starts does not, and afterwards all is as before.
func TestHasten(t *testing.T) {
	testkit.NeedRoot(t, "it raises priorities")
	var tid int
	always, end := make(chan error), make(chan struct{})
	go func() {
		runtime.LockOSThread()
		tid = unix.Gettid()
		always <- RealTime(0)
		<-end
	}()
	defer close(end)
	if err := <-always; err != nil {
		t.Skipf("skipped: no real time here: %v", err)
	}
	defer unix.SchedSetAttr(tid, &unix.SchedAttr{Size: unix.SizeofSchedAttr}, 0) // the main thread cannot exit
	// threads are all of this process but that one, by how they are scheduled.
	threads := func() string {
		t.Helper()
		out, err := exec.Command("ps", "-L", "-o", "tid=,cls=,ni=,rtprio=", "-p", strconv.Itoa(os.Getpid())).Output()
		testkit.Must(t, err)
		kinds := map[string]bool{}
		for line := range strings.Lines(string(out)) {
			f := strings.Fields(line)
			if f[0] == strconv.Itoa(tid) {
				if f[1] != "RR" || f[3] != "1" {
					t.Errorf("a thread of real time became %v", f)
				}
				continue
			}
			kinds[strings.Join(f[1:], " ")] = true
		}
		var all []string
		for k := range kinds {
			all = append(all, k)
		}
		return strings.Join(all, ", ")
	}
	// With two real-time priorities, the Go runtime can spin forever on one CPU.
	for want, realTime := range map[string]bool{"TS -20 -": false, "RR - 1": true} {
		hasten := func(on bool, want string) {
			testkit.Eventually(t, "all threads are "+want, func() bool {
				testkit.Must(t, Hasten(on, realTime))
				return threads() == want
			})
		}
		hasten(true, want)
		var out strings.Builder
		cmd := exec.Command("sh", "-c", "exec ps -o cls=,ni= -p $$")
		cmd.Stdout = &out
		if err := RunOrdinary(cmd); err != nil || strings.Join(strings.Fields(out.String()), " ") != "TS 0" {
			t.Errorf("what it starts: %q, %v", out.String(), err)
		}
		hasten(false, "TS 0 -")
	}
}
