package sys

import (
	"os"
	"strconv"
	"time"
)

// Arguments of CalmMonitor. The kernel's default is 50 µs.
const (
	// ShortSlack suits a daemon whose requests take microseconds.
	ShortSlack = 300 * time.Microsecond
	// LongSlack suits a daemon whose requests take milliseconds.
	LongSlack = 2 * time.Millisecond
)

// CalmMonitor lets the monitor of the Go runtime (sysmon in runtime/proc.go) sleep longer by slack. While anything
// runs, it wakes every 20 µs, which takes a fifth of the CPU time of a daemon that often runs briefly. In return, it
// is late to notice a blocking system call that keeps other goroutines from running. See timerslack_ns in proc(5).
func CalmMonitor(slack time.Duration) error {
	dir, err := os.Open("/proc/self/task")
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }()
	threads, err := dir.Readdirnames(2) // in the order in which they began: the monitor follows the first
	if err != nil || len(threads) < 2 {
		return err
	}
	return os.WriteFile("/proc/"+threads[1]+"/timerslack_ns", strconv.AppendInt(nil, slack.Nanoseconds(), 10), 0)
}
