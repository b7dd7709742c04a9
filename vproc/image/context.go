package image

import (
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/ctxnode"
	"ssi/internal/id"
	"ssi/vproc/inject"
)

// findRoot opens the root directory that the process is going to have: that of pid, unless its context node
// (package ctxnode) needs another mount namespace.
func (r *Restorer) findRoot(pid int) (err error) {
	if r.mounts = -1; r.move != nil {
		r.mounts, r.root, err = r.move.Mounts(pid, id.Node(r.Context))
	} else if r.job != nil {
		r.mounts, r.root, err = r.job.Mounts(pid, 0)
	}
	if err != nil {
		return fmt.Errorf("switch to the /dev of node %d: %w", r.Context, err)
	}
	if r.mounts >= 0 {
		r.opened = append(r.opened, r.mounts, r.root)
		return nil
	}
	r.root, err = r.keep(unix.Open(pathOf(pid, "root"), unix.O_PATH|unix.O_CLOEXEC, 0))
	return err
}

// ofContext reports whether a process has the mounts of all users, but for /dev.
func ofContext(pid int) bool {
	_, plain := ctxnode.Of(pid)
	return plain
}

// enterMounts is for a process that has one thread, and the rights of root.
func (r *Restorer) enterMounts(b *inject.Batch) {
	if r.mounts >= 0 {
		r.lend(b, r.mounts)
		b.Call("restore its /dev", unix.SYS_SETNS, 0, unix.CLONE_NEWNS)
	}
}
