package loadlist

import (
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// shellMark is the soft RLIMIT_LOCKS of bash-ll. Linux has not enforced that limit since 2.4.25, and it is inherited
// where a variable or the line of parents would be lost: by `env -i`, by orphans, on other nodes.
const shellMark = 1<<31 - 11

// MarkShell registers this process and all that will descend from it.
func MarkShell() error {
	var limit unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_LOCKS, &limit)
	if limit.Cur = shellMark; err == nil {
		err = unix.Setrlimit(unix.RLIMIT_LOCKS, &limit)
	}
	if err != nil {
		return fmt.Errorf("set the limit of file locks (ulimit -x) to %d: %w", shellMark, err)
	}
	return nil
}

// OfShell reports whether a process of this machine is bash-ll or descends from it.
func OfShell(pid int) bool {
	var limit unix.Rlimit
	if unix.Prlimit(pid, unix.RLIMIT_LOCKS, nil, &limit) == nil {
		return limit.Cur == shellMark
	}
	limits, err := proc.LimitsOf(pid) // of another user, without CAP_SYS_RESOURCE
	return err == nil && len(limits) > unix.RLIMIT_LOCKS && limits[unix.RLIMIT_LOCKS].Cur == shellMark
}
