package migrate

import (
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/ctxnode"
	"ssi/internal/id"
	"ssi/internal/sys"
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
		if n, plain := ctxnode.Of(int(o.PID)); plain {
			o.View, o.Context = theirs, n
		}
	}
	return nil
}

// mountNamespace returns the inode number of a process's mount namespace, or 0.
func mountNamespace(pid id.PID) uint64 {
	var st unix.Stat_t
	_ = unix.Stat(fmt.Sprintf("/proc/%d/ns/mnt", pid), &st) // fails only if the process has exited
	return st.Ino
}

// Mounts implements image.Move.
func (t *target) Mounts(pid int, context id.Node) (ns, root int, err error) {
	c := t.engine.c
	if context == c.Node {
		context = 0
	}
	if has, _ := ctxnode.Of(pid); has == context || c.Context == nil {
		return -1, -1, nil
	}
	return c.Context(t.engine.ctx, context)
}
