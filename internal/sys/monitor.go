package sys

import (
	"os"
	"strconv"
	"time"
)

// Arguments of CalmMonitor. The kernel's default is 50 µs.
const (
	// ShortSlack is for a daemon that makes many blocking system calls at once, such as reads from a disk.
	ShortSlack = 300 * time.Microsecond
	// LongSlack is for a daemon with a spare processor of the Go runtime for each thread that usually blocks.
	LongSlack = 3 * time.Millisecond
)

// CalmMonitor lets the monitor of the Go runtime (sysmon in runtime/proc.go) sleep longer by slack; see timerslack_ns
// in proc(5). By default it wakes every 20 µs while anything runs, which is a fifth of the CPU time of a daemon that
// serves short requests. If system calls block all of the runtime's processors, the others wait up to twice the slack.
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
