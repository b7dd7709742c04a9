package cfsd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// niceValue puts the daemon ahead of the programs that wait for it, but leaves them a tenth of a CPU that it keeps
// busy. A node daemon whose lease is late still comes first.
const niceValue = -10

// raisePriority gives all threads niceValue, which new threads inherit. The kernel also schedules by sessions
// (autogroup in sched(7)). PID 1 starts each daemon in a session of its own, which gets the same value.
func raisePriority() error {
	for done, again := map[int]bool{}, true; again; {
		tids, err := proc.Numbers("/proc/self/task")
		if err != nil {
			return err
		}
		again = false
		for _, tid := range tids {
			if done[tid] {
				continue
			}
			done[tid], again = true, true // it may have started a thread meanwhile
			if err := unix.Setpriority(unix.PRIO_PROCESS, tid, niceValue); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("setpriority: %w", err)
			}
		}
	}
	err := os.WriteFile("/proc/self/autogroup", []byte(strconv.Itoa(niceValue)), 0)
	if errors.Is(err, fs.ErrNotExist) { // the kernel has no autogroups
		return nil
	}
	return err
}
