package migrate

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
)

// SIGMIGRATE pins a process to its node if the process ignores it. Linux never sends this signal.
const SIGMIGRATE = unix.SIGSTKFLT

// taskOf is proc.Task.
func taskOf(pid id.PID) int { return proc.Task(int(pid)) }

// checkPermission fails if the process is pinned, or if the requester is neither root nor has all of the process's
// privileges, as for ptrace(2).
func (o *order) checkPermission() error {
	status, err := proc.File(taskOf(o.PID), "status")
	if err != nil {
		return errno.New(errno.NotFound, "", 0, "no such process")
	}
	if o.Call == nil && !o.byOwnerOrRoot(status) {
		return errno.New(errno.Permission, "", 0, "only its owner and root may migrate it")
	}
	if ignored, _ := strconv.ParseUint(string(proc.Field(status, "SigIgn")), 16, 64); ignored>>(SIGMIGRATE-1)&1 != 0 {
		return errno.New(errno.Permission, "", 0, "it is pinned because it ignores SIGMIGRATE (SIGSTKFLT)")
	}
	return nil
}

// byOwnerOrRoot takes the process's proc_pid_status(5).
func (o *order) byOwnerOrRoot(status []byte) bool {
	var st unix.Stat_t // root owns the file if the process is not dumpable
	own := unix.Stat(fmt.Sprintf("/proc/%d/status", taskOf(o.PID)), &st) == nil && st.Uid == o.By.UID &&
		o.By.UID != 0 && string(proc.Field(status, "Uid")) == fmt.Sprintf("%d\t%[1]d\t%[1]d\t%[1]d", o.By.UID) &&
		len(bytes.Trim(proc.Field(status, "CapPrm"), "0")) == 0
	return !o.By.Scoped && (own || o.By.Root())
}

func (o *order) checkProcessSpace() error {
	if mountNamespace(o.PID) != o.View || !protocol.IsClusterPID(int32(o.PID)) {
		return errors.New("it has a private mount namespace or is not in the process space " +
			"(services and ssi daemons are not); start it from a login shell")
	}
	return nil
}

// checkChildren fails if the children of a process cannot stay behind.
func checkChildren(p *image.Process) error {
	own, _ := proc.RelativesOf(int32(p.PID()))
	for _, c := range p.Children {
		if c.Status == nil && HasTerminal(p) && c.Session == own.Session && c.Group != own.Group {
			return fmt.Errorf("it controls other jobs on its terminal, such as process %d; wait for them to exit",
				c.Pid)
		}
	}
	return nil
}

// HasTerminal reports whether a dumped process has a terminal open.
func HasTerminal(p *image.Process) bool {
	return slices.ContainsFunc(p.Files, func(f *image.File) bool { return f.Kind == image.KindTerminal })
}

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
	pid = proc.Task(pid)
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // empty if the process has exited
	return slices.ContainsFunc(fds, func(fd int) bool {
		name, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd)) // empty if it was closed
		return name == api.LocksFile
	})
}
