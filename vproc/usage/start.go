package usage

import (
	"fmt"
	"time"

	"ssi/internal/sys"
)

// Programs identify a process by its PID and start time, so that time must not change by a single tick. The functions
// of this file therefore count in whole ticks. See docs/decisions/0135-start-times.md.

// BootEpoch returns the time of this kernel's boot, in ticks since 1970. It changes only if the clock is set.
func BootEpoch() int64 {
	const samples = 3
	var boot, spread time.Duration
	for i := range samples { // the thread may be preempted between two readings
		before, now, after := sys.Boottime(), time.Duration(time.Now().UnixNano()), sys.Boottime()
		if i == 0 || after-before < spread {
			boot, spread = now-(before+after)/2, after-before
		}
	}
	return int64(boot / Tick)
}

// BootOffset returns the offset of CLOCK_BOOTTIME in the text of /proc/PID/timens_offsets, in ticks. It is 0 for an
// empty text.
func BootOffset(text []byte) int64 {
	var monotonic, seconds, nanoseconds int64
	_, _ = fmt.Sscanf(string(text), "monotonic %d %d\nboottime %d %d", &monotonic, &monotonic, &seconds, &nanoseconds)
	return seconds*int64(time.Second/Tick) + nanoseconds/int64(Tick)
}

// Started returns when a process first started on any node, in ticks since this kernel's boot. It may be negative.
func Started(pid int) (int64, error) {
	stat, err := statOf(pid)
	more, _ := Uncounted(pid)
	return stat[statStart] - int64(more.Age/Tick), err
}

// AgeError is how much a migration may reduce the Age of a process, because the nodes' clocks differ.
const AgeError = time.Second

// Age returns the time since a process first started on any node.
func Age(pid int) (time.Duration, error) {
	started, err := Started(pid)
	return sys.Boottime() - time.Duration(started)*Tick, err
}

// SetStarted makes started the result of Started for a new process, which has replaced one of another node.
func SetStarted(pid int, started int64) error {
	stat, err := statOf(pid)
	if err != nil || stat[statStart] == started {
		return err
	}
	return here.book(pid, Account{Age: time.Duration(stat[statStart]-started) * Tick})
}
