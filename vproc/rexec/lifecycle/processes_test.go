package lifecycle_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/rexec/lifecycle"
)

// The status in a pidfd is that of the main thread, which may have exited first or not have dumped the core.
func TestReportOfAnotherThread(t *testing.T) {
	for inPidfd, reported := range map[unix.WaitStatus]unix.WaitStatus{0: 7 << 8, 0x0b: 0x8b} {
		var table lifecycle.Processes[*process]
		p := &process{host: &host{simulation: &simulation{}, hasStatus: true}, exited: true, status: inPidfd}
		table.Add(1, p, 0)
		if table.Report(proc.Exit{PID: 1, Status: reported}, 0) != p {
			t.Errorf("status %#x was discarded because the pidfd has %#x", reported, inPidfd)
		}
	}
}
