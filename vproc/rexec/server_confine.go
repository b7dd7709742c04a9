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

// confine gives the new process what confines its caller, or refuses the caller. One that becomes the command itself
// (api.ExecReply.Here) keeps all of it by that.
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
		p.Filters-- // that of the gate
	}
	if spec.Confined, err = p.Confine(&own, spec.UID, in.Securebits); err != nil {
		return errno.New(errno.Permission, "", 0, "%w: nothing is started for it, on any node", err)
	}
	return nil
}

// seesCluster reports whether a process is in a view that the role spawn made (vproc/procfs.Setup): so it has the
// filter of the gate. Others may have one filter and a mount namespace, too, as services of systemd do.
func hasClusterView(pid int32) bool {
	b, err := proc.File(int(pid), "mountinfo")
	if err == nil && !hasView(b) { // perhaps in a chroot, which shows what is below its root only
		b, err = namespaceMounts(pid)
	}
	return err == nil && hasView(b)
}

// hasView reports whether the clusterwide /proc is there, and is not what lies below that of services.
func hasView(mountinfo []byte) (has bool) {
	for _, m := range proc.Mounts(string(mountinfo)) {
		if m.Dir == "/proc" && m.Source == proc.OfServices {
			return false
		}
		has = has || m.Dir == "/proc" && m.Kind == "fuse.ssi.proc" && m.Source == "ssi"
	}
	return has
}

// mountsAround is all mounts of the mount namespace of a process.
func namespaceMounts(pid int32) (mountinfo []byte, err error) {
	proc, err := os.Open("/proc") // of this process's view: the other one may have none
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
