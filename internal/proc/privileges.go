package proc

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
)

// Privileges is what a process may do, or may never do again, beside what its user may:
// capabilities(7), prctl(2), seccomp(2), user_namespaces(7). Sets have a bit for each capability.
type Privileges struct {
	Inheritable, Permitted, Effective, Bounding, Ambient uint64

	NoNewPrivs bool
	Strict     bool   // seccomp's strict mode
	Filters    int    // how many seccomp filters it has
	UserNS     uint64 // the inode of its user namespace
	NetNS      uint64 // and of its network namespace
	Landlock   bool   // it is in a domain of Landlock; see InLandlock
	Label      string // of the security module: an AppArmor profile, an SELinux context; may be empty
}

// PrivilegesOf reads those of a process (proc_pid_status(5)), as this one sees it.
func PrivilegesOf(pid int) (p Privileges, err error) {
	b, err := File(pid, "status")
	if err == nil {
		p, err = PrivilegesIn(b)
	}
	if err != nil {
		return p, fmt.Errorf("privileges of process %d: %w", pid, err)
	}
	if p.UserNS, err = UserNamespace(pid); err != nil {
		return p, err
	}
	if p.NetNS, err = namespace(strconv.Itoa(pid), "net"); err != nil {
		return p, fmt.Errorf("network namespace of process %d: %w", pid, err)
	}
	if b, err = File(pid, "attr/current"); err == nil { // else there is no security module
		p.Label = string(bytes.Trim(b, "\x00\n"))
	}
	p.Landlock = InLandlock(pid)
	return p, nil
}

// UserNamespace returns Privileges.UserNS of a process.
func UserNamespace(pid int) (uint64, error) {
	inode, err := namespace(strconv.Itoa(pid), "user")
	if err != nil && !errors.Is(err, unix.ENOENT) { // no support
		return 0, fmt.Errorf("user namespace of process %d: %w", pid, err)
	}
	return inode, nil
}

// Own is the privileges of this process. They are read once: a daemon keeps its own.
type Own struct {
	mu    sync.Mutex
	known bool
	p     Privileges
}

// Privileges returns them.
func (o *Own) Privileges() (Privileges, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.known {
		return o.p, nil
	}
	p, err := PrivilegesOf(unix.Getpid())
	o.p, o.known = p, err == nil
	return p, err
}

// PrivilegesIn returns those that proc_pid_status(5) shows: all but the namespaces, Landlock and the label.
func PrivilegesIn(status []byte) (p Privileges, err error) {
	var flag, mode, filters uint64
	for _, f := range [...]struct {
		name string
		base int
		to   *uint64
	}{
		{"CapInh", 16, &p.Inheritable}, {"CapPrm", 16, &p.Permitted}, {"CapEff", 16, &p.Effective},
		{"CapBnd", 16, &p.Bounding}, {"CapAmb", 16, &p.Ambient}, {"NoNewPrivs", 10, &flag}, {"Seccomp", 10, &mode},
		{"Seccomp_filters", 10, &filters},
	} {
		v := Field(status, f.name)
		if v == nil && f.base == 10 { // a kernel without seccomp
			continue
		}
		if *f.to, err = strconv.ParseUint(string(v), f.base, 64); err != nil {
			return p, fmt.Errorf("%s: %w", f.name, err)
		}
	}
	p.NoNewPrivs, p.Strict, p.Filters = flag != 0, mode == unix.SECCOMP_MODE_STRICT, int(filters)
	return p, nil
}
