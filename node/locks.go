package node

import (
	"context"
	"errors"
	"os"
	"sync"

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
	locks := dlm.New(dlm.Config{Cluster: root.Cluster, Keep: n.keep, RunDir: keeper.RunDir, Load: root.LoadAny,
		Address: root.KernelAddress, Foreign: root.ForeignLocks, Log: n.log})
	root.Locks, p.Status = locks.Ready, locks.Status
	p.Run = func(ctx context.Context) error {
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { locks.Run(ctx) })
		if err := root.OfferLocks(ctx); err != nil {
			n.log.Warn("libdlm is installed, but the lock manager is not loaded", "op", "dlm", "err", err)
		}
		return nil
	}
	p.Leave = func(ctx context.Context) error {
		if !locks.InUse() {
			return nil
		}
		if _, err := os.Stat(keeper.EndMark); err != nil {
			return errors.New("a lockspace is in use; the next daemon will take it over")
		}
		failed := root.ReleaseDisks(ctx, locks.Volumes())
		if err := locks.Leave(ctx); err != nil {
			return errors.Join(err, failed)
		}
		return nil
	}
	return p
}
