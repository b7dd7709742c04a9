package sys

import (
	"os"
	"strconv"
)

// monitorSlack is how much longer than it asks for the runtime's monitor may sleep, in nanoseconds; the kernel's
// default is 50 µs.
const monitorSlack = 300_000

// CalmMonitor has the monitor of the Go runtime (sysmon in runtime/proc.go) look less often. While anything runs it
// looks every 20 µs, which is a fifth of the processor time of a daemon that wakes for a moment, again and again. What
// it finds late is a blocking system call that keeps others from running: after 0.3 ms. See timerslack_ns in proc(5).
func CalmMonitor() error {
	dir, err := os.Open("/proc/self/task")
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }()
	threads, err := dir.Readdirnames(2) // in the order in which they began: the monitor follows the first
	if err != nil || len(threads) < 2 {
		return err
	}
	return os.WriteFile("/proc/"+threads[1]+"/timerslack_ns", strconv.AppendInt(nil, monitorSlack, 10), 0)
}
