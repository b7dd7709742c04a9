package rexec

import (
	"io"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// confine copies the caller's confinement to spec, or refuses the caller. A caller that executes the command itself
// (api.ExecReply.Here) keeps its confinement anyway.
func (s *Server) confine(call *api.Call, in *api.ExecRequest, spec *proc.Spec) error {
	here := in.Node == 0 || in.Node == s.c.Node
	if here && canExecLocally(call, in) {
		return nil
	}
	own, err := s.own.Privileges()
	if err != nil {
		return errno.New(errno.Other, "", s.c.Node, "%w", err)
	}
	p := call.Peer.Privileges
	if p.Filters > own.Filters && hasClusterView(call.Peer.PID) {
		p.Filters-- // the seccomp supervisor's filter
	}
	if spec.Confined, err = p.Confine(&own, spec.UID, in.Securebits); err != nil {
		return errno.New(errno.Permission, "", 0, "%w: it cannot start commands on any node", err)
	}
	return nil
}

// hasClusterView reports whether a process is in a mount namespace made by procfs.Setup, and thus has the seccomp
// supervisor's filter. Having one filter and a mount namespace is not enough: systemd services do too.
func hasClusterView(pid int32) bool {
	b, err := proc.File(int(pid), "mountinfo")
	if err == nil && !proc.HasView(b) { // a chroot shows only the mounts below its root
		b, err = namespaceMounts(pid)
	}
	return err == nil && proc.HasView(b)
}

// namespaceMounts returns the mountinfo of a process's whole mount namespace.
func namespaceMounts(pid int32) (mountinfo []byte, err error) {
	proc, err := os.Open("/proc") // the other namespace may have no /proc
	if err != nil {
		return nil, err
	}
	defer func() { _ = proc.Close() }()
	err = sys.InMounts(int(pid), func() error {
		fd, err := unix.Openat(int(proc.Fd()), "thread-self/mountinfo", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		f := os.NewFile(uintptr(fd), "mountinfo")
		defer func() { _ = f.Close() }()
		mountinfo, err = io.ReadAll(f)
		return err
	})
	return mountinfo, err
}
