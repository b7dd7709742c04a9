package standin

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/vproc/trampoline"
)

func hasStatus(pid int32, text string) bool {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return strings.Contains(string(status), text)
}

// A placeholder that is stopped, frozen or told of a child finds its orders without taking SIGUSR1. That signal must not
// reach the program.
func TestWakeSignalMissesProgram(t *testing.T) {
	const pid = 40010
	k := start(t)
	null, err := os.Open(os.DevNull)
	testkit.Must(t, err)
	defer null.Close()
	program, spec, err := trampoline.New(&proc.Spec{Argv: []string{"true"}, Dir: "/", Env: []string{"PATH=/usr/bin:/bin"},
		Place: home(pid, pid)}, trampoline.FD, 0)
	testkit.Must(t, err)
	defer program.File.Close()
	var wg sync.WaitGroup
	defer wg.Wait()
	_, pidfd, err := k.m.Create(t.Context(), spec, Family{Program: program.File, BeforeExec: func(*os.File) {
		testkit.Eventually(t, "the placeholder to wait", func() bool { return hasStatus(pid, "S (sleeping)") })
		testkit.Must(t, unix.Kill(pid, unix.SIGSTOP))
		testkit.Eventually(t, "the placeholder to stop", func() bool { return hasStatus(pid, "T (stopped)") })
		wg.Go(func() {
			for range retry.Until(t.Context(), time.Millisecond, time.Millisecond) {
				if hasStatus(pid, "ShdPnd:\t0000000000000200") || !hasStatus(pid, "T (stopped)") {
					break
				}
			}
			_ = unix.Kill(pid, unix.SIGCONT)
		})
	}}, []*os.File{null, null, null})
	testkit.Must(t, err)
	defer pidfd.Close()
	for {
		if e := testkit.Receive(t, "the end of the program", k.exits); e.PID == pid {
			if status := e.Status; status.Signaled() || status.ExitStatus() > 0 {
				t.Fatalf("the program ended with status %#x", status)
			} else if status.Exited() {
				return
			}
		}
	}
}
