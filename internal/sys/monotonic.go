package sys

import "golang.org/x/sys/unix"

// Monotonic is CLOCK_MONOTONIC of clock_gettime(2) in nanoseconds. Unlike that of package time it can be compared
// with what an earlier process of this boot has read.
func Monotonic() int64 {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // every kernel has it
	return t.Nano()
}
