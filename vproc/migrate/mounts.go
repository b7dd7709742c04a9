package migrate

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/ctxnode"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/vproc/image"
)

// findMounts sets the order's expected mount namespace and its context node.
func (co *Coordinator) findMounts(o *order) error {
	view, err := co.c.View()
	if err != nil {
		return err
	}
	defer func() { _ = view.Close() }()
	if o.View, err = sys.Inode(int(view.Fd())); err != nil {
		return err
	}
	if theirs := mountNamespace(o.PID); theirs != o.View {
		if n, plain := ctxnode.Of(taskOf(o.PID)); plain {
			o.View, o.Context = theirs, n
		}
	}
	return nil
}

// mountNamespace returns the inode number of a process's mount namespace, or 0.
func mountNamespace(pid id.PID) uint64 {
	var st unix.Stat_t
	_ = unix.Stat(fmt.Sprintf("/proc/%d/ns/mnt", taskOf(pid)), &st) // fails only if the process has exited
	return st.Ino
}

// mounts is a result of Mounts that nobody has taken yet.
type mounts struct {
	context  id.Node
	ns, root int
}

func (m *mounts) duplicate() (ns, root int, err error) {
	if ns, err = unix.FcntlInt(uintptr(m.ns), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return -1, -1, err
	}
	if root, err = unix.FcntlInt(uintptr(m.root), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return -1, -1, errors.Join(err, unix.Close(ns))
	}
	return ns, root, nil
}

func (m *mounts) close() {
	if m != nil && m.ns >= 0 {
		_, _ = unix.Close(m.ns), unix.Close(m.root)
	}
}

// openMounts calls Mounts in advance, for a frozen task. Prepare repeats a call that fails.
func (t *target) openMounts(outline *image.Process) {
	context := id.Node(outline.Context)
	if ns, root, err := t.Mounts(int(t.pid), context); err == nil {
		t.mounts = &mounts{context, ns, root}
	}
}

func (t *target) closeMounts() {
	t.mounts.close()
	t.mounts = nil
}

// Mounts implements image.Move.
func (t *target) Mounts(pid int, context id.Node) (ns, root int, err error) {
	if t.group != nil && t.group.ownPts != nil {
		return t.group.ownPts.duplicate()
	}
	if m := t.mounts; m != nil && m.context == context {
		if m.ns >= 0 { // the caller closes them
			t.mounts = nil
		}
		return m.ns, m.root, nil
	}
	c := t.engine.c
	if context == c.Node {
		context = 0
	}
	if contextOf(pid) == context || c.Context == nil {
		return -1, -1, nil
	}
	return c.Context(t.engine.ctx, context)
}

// contextOf is ctxnode.Of, but avoids reading the mount table of a process that has this node's /dev.
func contextOf(pid int) id.Node {
	var ours, its unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, "/dev", unix.AT_STATX_DONT_SYNC, 0, &ours) == nil &&
		unix.Statx(unix.AT_FDCWD, fmt.Sprintf("/proc/%d/root/dev", pid), unix.AT_STATX_DONT_SYNC, 0, &its) == nil &&
		ours.Dev_major == its.Dev_major && ours.Dev_minor == its.Dev_minor {
		return 0
	}
	n, _ := ctxnode.Of(pid)
	return n
}
