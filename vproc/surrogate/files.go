package surrogate

import (
	"fmt"
	"math"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// firstKept is the lowest descriptor that is not a standard stream.
const firstKept = 3

// Lockable returns the descriptors of a process, other than the standard streams, on which a lock may depend: regular
// files, whose locks the kernel may not know, and all others that are locked. They are in ascending order. With
// streams, the standard streams count too.
func Lockable(pid int, streams bool) []int {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // the process has ended
	slices.Sort(fds)
	return slices.DeleteFunc(fds, func(fd int) bool {
		if fd < firstKept && !streams {
			return true
		}
		var x unix.Statx_t
		link := fmt.Sprintf("/proc/%d/fd/%d", pid, fd)
		_ = unix.Statx(unix.AT_FDCWD, link, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &x) // then fdinfo decides
		info, _ := proc.File(pid, "fdinfo/"+strconv.Itoa(fd))
		return x.Mode&unix.S_IFMT != unix.S_IFREG && proc.Field(info, "lock") == nil
	})
}

// closeExcept closes all descriptors but those in keep, which is in ascending order.
func (t *tracee) closeExcept(keep []int) error {
	first := 0
	for _, fd := range slices.Concat(keep, []int{math.MaxInt32}) {
		if first < fd {
			if _, err := t.call(unix.SYS_CLOSE_RANGE, first, fd-1, 0); err != nil {
				return err
			}
		}
		first = fd + 1
	}
	return nil
}

// BeforeDeath arranges for f to be called if the surrogate is killed. Its descriptors stay open until f returns
// (PTRACE_O_TRACEEXIT in ptrace(2)). f must not call methods of p.
func (p *Process) BeforeDeath(f func()) {
	_ = p.do(func(t *tracee) error { // it fails only if the surrogate has ended
		t.dying = f
		return t.filtered(false)
	})
}
