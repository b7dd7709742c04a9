package proc

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// noted is the hard limit of real-time processor time (RLIMIT_RTTIME, microseconds) of who entered a Landlock domain:
// 146,000 years.
const noted = 1 << 62

// NoteLandlock notes that a process enters a domain of Landlock, which the kernel tells nobody (landlock(7)). The note
// is in a resource limit, so that it holds for all that the process creates and executes, as the domain does; only
// CAP_SYS_RESOURCE can take it back.
func NoteLandlock(pid int) error {
	var limit unix.Rlimit
	err := unix.Prlimit(pid, unix.RLIMIT_RTTIME, nil, &limit)
	if err == nil && limit.Max == unix.RLIM_INFINITY {
		limit.Cur, limit.Max = min(limit.Cur, noted), noted
		err = unix.Prlimit(pid, unix.RLIMIT_RTTIME, &limit, nil)
	}
	if err != nil {
		return fmt.Errorf("limit of real-time processor time of process %d: %w", pid, err)
	}
	return nil
}

// InLandlock tells whether a process is noted by NoteLandlock. So is who has another limit of real-time processor
// time, for the limit may have been lowered since.
func InLandlock(pid int) bool {
	var limit unix.Rlimit
	err := unix.Prlimit(pid, unix.RLIMIT_RTTIME, nil, &limit)
	return err == nil && limit.Max != unix.RLIM_INFINITY
}
