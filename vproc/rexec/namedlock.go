package rexec

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"ssi/internal/api"
	"ssi/internal/proc"
)

// checkNamedLock fails for a process that runs under `ssi lock` without the descriptor of the lock. On another node,
// nothing would stop it if this node lost the lock.
func checkNamedLock(pid int) error {
	const maxAncestors = 64
	own, _ := proc.RelativesOf(int32(pid))
	for i := 0; own.Parent > 1 && i < maxAncestors; i++ {
		ancestor := int(own.Parent)
		if isLockCommand(ancestor) && hasNamedLock(ancestor) && !hasNamedLock(pid) {
			return fmt.Errorf("it runs under `ssi lock` (process %d), but lacks the descriptor of the lock",
				ancestor)
		}
		own, _ = proc.RelativesOf(own.Parent) // no parent if it has ended
	}
	return nil
}

func isLockCommand(pid int) bool {
	text, _ := proc.File(pid, "cmdline") // empty if it has ended
	args := strings.Split(string(text), "\x00")
	return len(args) > 1 && (args[1] == "lock" || path.Base(args[0]) == "lock")
}

func hasNamedLock(pid int) bool {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // none if it has ended
	return slices.ContainsFunc(fds, func(fd int) bool {
		name, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd)) // empty if it was closed
		return name == api.LocksFile
	})
}
