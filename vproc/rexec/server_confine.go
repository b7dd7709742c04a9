package rexec

import (
	"io"
	"os"
	"slices"
	"strconv"
	"sync"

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
	if p.Filters > own.Filters && s.views.has(call.Peer.PID) {
		p.Filters-- // the seccomp supervisor's filter
	}
	if spec.Confined, err = p.Confine(&own, spec.UID, in.Securebits); err != nil {
		return errno.New(errno.Permission, "", 0, "%w: it cannot start commands on any node", err)
	}
	return nil
}

// maxViews is how many mount namespaces a viewCache remembers.
const maxViews = 64

// viewCache remembers the mount namespaces for which hasClusterView was true, because reading mountinfo is slow.
type viewCache struct {
	mu    sync.Mutex
	known []uint64 // the results of mountNamespace, oldest first
}

func (v *viewCache) has(pid int32) bool {
	ns := mountNamespace(pid)
	v.mu.Lock()
	known := slices.Contains(v.known, ns)
	v.mu.Unlock()
	if known || !hasClusterView(pid) {
		return known
	}
	root, _ := os.Readlink("/proc/" + strconv.Itoa(int(pid)) + "/root") // a chroot says nothing about the others
	if ns != 0 && root == "/" && ns == mountNamespace(pid) {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.known = append(v.known[max(0, len(v.known)+1-maxViews):], ns)
	}
	return true
}

// mountNamespace returns the ID of a process's mount namespace, or 0. Unlike the inode number, it is never reused
// (NS_GET_MNTNS_ID in fs/nsfs.c).
func mountNamespace(pid int32) uint64 {
	fd, err := unix.Open("/proc/"+strconv.Itoa(int(pid))+"/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0
	}
	defer func() { _ = unix.Close(fd) }()
	ns, err := unix.IoctlGetInt(fd, unix.NS_GET_MNTNS_ID) // int has 64 bits
	if err != nil {
		return 0
	}
	return uint64(ns)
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
