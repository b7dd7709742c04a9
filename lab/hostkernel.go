package lab

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/hostguard"
	"ssi/internal/proc"
)

// dropCapabilities keeps this thread's children from changing the host's clock, modules, hardware, kernel log and
// security policy.
func dropCapabilities() error {
	for _, c := range []uintptr{
		unix.CAP_SYS_TIME, unix.CAP_SYS_MODULE, unix.CAP_SYS_RAWIO, unix.CAP_SYSLOG, unix.CAP_MAC_ADMIN,
	} {
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, c, 0, 0, 0); err != nil && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("drop capability %d: %w", c, err)
		}
	}
	return nil
}

// skipHostUnits tells a distribution's systemd to leave binfmt_misc and fusectl alone. These units would fail, or give
// the node the host's binary formats and all its FUSE connections.
func (m *machine) skipHostUnits() error {
	if m.s.opts.Root == "" || m.s.opts.oneRoot() && m.n != 1 {
		return nil
	}
	for _, unit := range []string{
		"systemd-binfmt.service", "binfmt-support.service", "proc-sys-fs-binfmt_misc.automount",
		"proc-sys-fs-binfmt_misc.mount", "sys-fs-fuse-connections.mount",
	} {
		if err := writeNew(m.pathIn("/etc/systemd/system.control/"+unit+".d/ssi-lab.conf"),
			"[Unit]\nConditionVirtualization=!container\n", 0o644); err != nil {
			return err
		}
	}
	return nil
}

// checkPIDMax fails if the nodes would have to raise the host's pid_max.
func checkPIDMax() error {
	const want = "4194304"
	text, err := os.ReadFile("/proc/sys/kernel/pid_max")
	if err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	if strings.TrimSpace(string(text)) != want && hostguard.SharesPIDMax() {
		return errno.New(errno.Invalid, "lab", 0,
			"before Linux 6.14, nodes use the host's PID limit: run `sysctl kernel.pid_max=%s`", want)
	}
	return nil
}

// protectSysctls creates the lab's cgroup, in which the host's sysctls cannot be written.
func (s *supervisor) protectSysctls() error {
	cgroup, err := s.cg.create(s.cgroup())
	if err != nil {
		return err
	}
	defer cgroup.Close()
	if err := hostguard.ProtectCgroup(cgroup); err != nil {
		s.log.Warn("only read-only mounts protect the host's sysctls", "err", err)
	}
	return nil
}

// cgroupFlags returns the options of the cgroup v2 hierarchy, such as nsdelegate. They are global, and each new mount
// in the initial cgroup namespace replaces them.
func cgroupFlags(mountinfo string) []string {
	for _, m := range proc.Mounts(mountinfo) {
		if m.Kind == "cgroup2" {
			// The mount's options and the file system's both begin with ro or rw.
			rest := m.Options[1:]
			rest = rest[1+slices.IndexFunc(rest, func(o string) bool { return o == "rw" || o == "ro" }):]
			return slices.DeleteFunc(rest, func(o string) bool { return o == "seclabel" || strings.Contains(o, "=") })
		}
	}
	return nil
}
