package proc

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Task returns the thread whose directory in /proc shows the memory, files and namespaces of a process. That is pid
// itself, unless the main thread has exited before the others, as by pthread_exit(3).
func Task(pid int) int {
	if r, _ := RelativesOf(int32(pid)); r.State != 'Z' {
		return pid
	}
	tids, _ := Numbers(fmt.Sprintf("/proc/%d/task", pid)) // empty if it has been reaped
	for _, tid := range tids {
		if r, exists := RelativesOf(int32(tid)); exists && r.State != 'Z' && r.State != 'X' {
			return tid
		}
	}
	return pid
}

// OpenTask returns a pidfd for pidfd_getfd(2), given a process and its Task.
func OpenTask(pid, task int) (int, error) {
	if task != pid {
		return unix.PidfdOpen(task, unix.O_EXCL) // PIDFD_THREAD
	}
	return unix.PidfdOpen(pid, 0)
}

// DescriptorsOf returns the descriptors of a process whose links in /proc start with a prefix.
func DescriptorsOf(pid int, prefix string) []int {
	task := Task(pid)
	fds, _ := Numbers(fmt.Sprintf("/proc/%d/fd", task)) // empty if the process has exited
	return slices.DeleteFunc(fds, func(fd int) bool {
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", task, fd))
		return !strings.HasPrefix(file, prefix)
	})
}
