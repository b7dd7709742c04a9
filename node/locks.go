package node

import (
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/cfs"
	"ssi/cluster/dlm"
	"ssi/internal/keeper"
)

// lockManager is the part for shared disks. It does nothing where the kernel is not this node's alone.
func (n *role) lockManager(root *cfs.Root) Part {
	p := Part{Name: "lock manager"}
	if n.machine == nil {
		return p
	}
	locks := dlm.New(dlm.Config{Cluster: root.Cluster, Keep: n.keep, RunDir: keeper.RunDir, Load: n.machine.Load,
		Address: root.KernelAddress, Log: n.log, Foreign: func(ctx context.Context) bool {
			return root.View(ctx, func() error { return unix.Access("/usr/sbin/dlm_controld", unix.X_OK) }) == nil
		}})
	root.Locks, p.Status = locks.Ready, locks.Status
	p.Run = func(ctx context.Context) error {
		locks.Run(ctx)
		return nil
	}
	p.Leave = func(ctx context.Context) error {
		if !locks.InUse() {
			return nil
		}
		if _, err := os.Stat(keeper.EndMark); err != nil {
			return errors.New("a shared disk is in use, and the next daemon goes on with it")
		}
		failed := root.ReleaseDisks(ctx)
		if err := locks.Idle(ctx); err != nil {
			return errors.Join(err, failed)
		}
		return nil
	}
	return p
}
