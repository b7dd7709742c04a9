// Package hostguard keeps a container from changing the kernel settings of its host by accident.
//
// ProtectProc makes them read-only in one mount of /proc, which also tells programs such as systemd to leave them
// alone. ProtectCgroup rejects writes to the host's sysctls through any other mount. Root can undo both.
package hostguard

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

const (
	sysctlDir  = "/proc/sys/"
	binfmtDir  = sysctlDir + "fs/binfmt_misc"
	pidMax     = "kernel/pid_max"
	mountFlags = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
)

// namespaced lists the sysctls that belong to a network, IPC, UTS or PID namespace. Directories end in a slash.
func namespaced() []string {
	return []string{
		"net/", "fs/mqueue/", "kernel/hostname", "kernel/domainname", "kernel/ns_last_pid", pidMax,
		"kernel/msgmax", "kernel/msgmnb", "kernel/msgmni", "kernel/msg_next_id", "kernel/sem", "kernel/sem_next_id",
		"kernel/shmall", "kernel/shmmax", "kernel/shmmni", "kernel/shm_next_id", "kernel/shm_rmid_forced",
	}
}

// Protected reports whether /proc/sys is read-only, as it is in a container.
func Protected() bool {
	var st unix.Statfs_t
	return unix.Statfs(sysctlDir, &st) == nil && st.Flags&unix.ST_RDONLY != 0
}

// ProtectProc makes the host's settings read-only in a newly mounted /proc. The settings of the caller's namespaces
// stay writable.
func ProtectProc() error {
	// A user namespace may mount proc only if some mount of it has nothing covered. This one is hidden below.
	if err := unix.Mount("proc", sysctlDir+"vm", "proc", mountFlags, ""); err != nil {
		return fmt.Errorf("mount a spare proc: %w", err)
	}
	for _, name := range []string{
		"sys", "acpi", "asound", "bus", "driver", "dynamic_debug", "fs", "irq", "latency_stats", "mtrr", "scsi",
		"sysrq-trigger",
	} {
		if err := rebind("/proc/"+name, unix.MS_RDONLY); err != nil {
			return err
		}
	}
	for _, name := range namespaced() {
		if err := rebind(sysctlDir+name, 0); err != nil {
			return err
		}
	}
	return coverBinfmt()
}

// rebind mounts path on itself with the given flags, if it exists.
func rebind(path string, flags uintptr) error {
	err := unix.Mount(path, path, "", unix.MS_BIND, "")
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("bind %s: %w", path, err)
	}
	return remount(path, flags)
}

func remount(path string, flags uintptr) error {
	if err := unix.Mount("", path, "", unix.MS_REMOUNT|unix.MS_BIND|mountFlags|flags, ""); err != nil {
		return fmt.Errorf("remount %s: %w", path, err)
	}
	return nil
}

// coverBinfmt imitates a read-only binfmt_misc. Programs that find none mount it, and would get the host's.
func coverBinfmt() error {
	err := unix.Mount("tmpfs", binfmtDir, "tmpfs", mountFlags, "mode=755")
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("cover %s: %w", binfmtDir, err)
	}
	return errors.Join(os.WriteFile(binfmtDir+"/register", nil, 0o200), os.WriteFile(binfmtDir+"/status", nil, 0o644),
		remount(binfmtDir, unix.MS_RDONLY))
}
