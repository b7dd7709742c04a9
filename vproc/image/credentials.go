package image

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"os"
	"strings"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// confined fails if something holds a thread that the restored one would be free of; filters is as for Unfit.
func confined(tid, filters int) error {
	its, err := proc.PrivilegesOf(tid)
	if err != nil {
		return err
	}
	label, _ := proc.File(os.Getpid(), "attr/current") // without a security module there is none
	by := ""
	switch {
	case its.Strict:
		return errors.New("it is in seccomp strict mode, which cannot be saved or migrated")
	case its.Filters > filters && !masterOfFilters():
		return errors.New("it has a seccomp filter of its own, which only an unfiltered root process can read")
	case its.Landlock:
		by = "a Landlock domain"
	case proc.LabelConfines(its.Label, strings.Trim(string(label), "\x00\n")):
		by = "a security label"
	}
	for _, ns := range []string{"user", "pid", "pid_for_children", "net", "ipc", "uts", "cgroup"} {
		own, _ := os.Readlink(pathOf(os.Getpid(), "ns/"+ns))
		if other, _ := os.Readlink(pathOf(tid, "ns/"+ns)); other != own {
			by = cmp.Or(by, "a "+ns+" namespace")
		}
	}
	if by != "" {
		return fmt.Errorf("it has %s of its own, which cannot be saved or migrated", by)
	}
	return nil
}

func credentialsIn(status []byte) *Credentials {
	return &Credentials{
		Users:  numbers(status, "Uid", 10),
		Groups: append(numbers(status, "Gid", 10), numbers(status, "Groups", 10)...), Inheritable: number(status,
			"CapInh", 16), Permitted: number(status, "CapPrm", 16), Effective: number(status, "CapEff", 16),
		Bounding: number(status, "CapBnd", 16), Ambient: number(status, "CapAmb", 16),
	}
}

func (s *Snapshot) takeCredentials() error {
	s.Credentials = credentialsIn(s.status)
	for _, t := range s.p.Threads[1:] {
		if status, err := proc.File(t.TID, "status"); err != nil ||
			!proto.Equal(credentialsIn(status), s.Credentials) {
			return cmp.Or(err, fmt.Errorf("thread %d has different credentials from the main thread", t.TID))
		}
	}
	return nil
}

func (c *Credentials) supplementary() (groups []uint32) {
	for _, g := range c.Groups[4:] {
		groups = append(groups, uint32(g))
	}
	return groups
}

func (c *Credentials) capset(b *inject.Batch, what string, effective, permitted uint64) {
	b.Call(what, unix.SYS_CAPSET, b.Words(unix.LINUX_CAPABILITY_VERSION_3), inject.Bytes([]uint32{
		uint32(effective), uint32(permitted), uint32(c.Inheritable),
		uint32(effective >> 32), uint32(permitted >> 32), uint32(c.Inheritable >> 32)}))
}

// setCredentials has each thread give up those of root, except for sealCaps; see capabilities(7).
func (r *Restorer) setCredentials() error {
	// execve(2) clears SECBIT_KEEP_CAPS, so a task that becomes a surrogate before Seal does not keep it.
	const what, keepCaps = "set its credentials", 1 << 4
	c, own, groups := r.Credentials, sys.PermittedCaps(), r.Credentials.supplementary()
	for i, t := range r.Threads {
		var b inject.Batch
		b.Call(what, unix.SYS_PRCTL, unix.PR_SET_SECUREBITS, keepCaps)
		b.Call(what, unix.SYS_SETGROUPS, len(groups), inject.Bytes(groups))
		b.Call(what, unix.SYS_SETRESGID, c.Groups[0], c.Groups[1], c.Groups[2])
		b.Call(what, unix.SYS_SETRESUID, c.Users[0], c.Users[1], c.Users[2])
		c.capset(&b, what, own, own)
		b.Try(unix.SYS_SETFSGID, c.Groups[3])
		b.Try(unix.SYS_SETFSUID, c.Users[3])
		for n := range bits(c.Ambient) {
			b.Call(what, unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, n)
		}
		c.capset(&b, what, c.Effective, c.Permitted|sealCaps())
		putSettings(&b, t.Settings, false) // a change of the user would reset some
		if err := r.p.Threads[i].Hurry(&b); err != nil {
			return err
		}
	}
	return nil
}

// bits is the numbers of those that are set.
func bits(set uint64) iter.Seq[int] {
	return func(yield func(int) bool) {
		for n := range 64 {
			if set>>n&1 != 0 && !yield(n) {
				return
			}
		}
	}
}
