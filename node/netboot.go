package node

import (
	"context"
	"net/netip"
	"path/filepath"
	"time"

	"ssi/cfs"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/netboot"
	"ssi/netboot/initramfs"
	"ssi/netboot/machine"
	"ssi/node/host"
)

// newNetboot makes the service that boots other machines. c is set before it runs.
func (n *role) newNetboot(c *cluster.Cluster, table *machine.Table, rooted <-chan struct{}) *netboot.Service {
	table.Classes = initramfs.Classes()
	table.Network = func() netip.Prefix { return netboot.Network(c.Registry().Stale()) }
	return netboot.New(netboot.Config{
		Settings: n.cfg.Netboot, Dir: filepath.Join(n.cfg.StateDir, bootFilesDir),
		Make: makeBootFiles, Address: func(name string) (string, netip.Prefix,
			error) {
			return host.BootAddress(n.cfg, name)
		},
		Registry: c.Registry(), Watch: c.Registry().Watch, Table: table,
		Alarm: func(text string) { n.log.Error("a machine was refused", "op", "admission", "why", text) },
		Calm: func(ctx context.Context) {
			calm(ctx, rooted, func() <-chan struct{} { _, changed := c.Members().Get(); return changed })
		},
		Services: func() bool {
			if n.cfg.Root != config.RootLocal && n.cfg.Root != config.RootTaken { // the registry may not know yet
				return n.cfg.Machine.Services
			}
			return cfs.HasServices(c.Registry().Stale())
		},
		Self: c.Self(), Capable: n.cfg.Capable, Log: n.log,
	})
}

const (
	// calmTime is for how long no node may have come or gone, to call it calm.
	calmTime = 5 * time.Second
	// stormTime is how long calm waits at most.
	stormTime = time.Minute
)

// calm waits until users have their root, and the membership has not changed for a while; changed gives a channel
// that is closed with the next change.
func calm(ctx context.Context, rooted <-chan struct{}, changed func() <-chan struct{}) {
	end := time.After(stormTime)
	select {
	case <-rooted:
	case <-end:
		return
	case <-ctx.Done():
		return
	}
	for {
		select {
		case <-changed():
		case <-time.After(calmTime):
			return
		case <-end:
			return
		case <-ctx.Done():
			return
		}
	}
}

// listMachines tells the table of machines, as far as it can be read.
func (n *role) listMachines(table *machine.Table) func() []api.MachineInfo {
	return func() []api.MachineInfo {
		list, err := table.List()
		if err != nil {
			n.log.Warn("the table of machines cannot be read", "op", "status", "err", err)
		}
		return list.Machines
	}
}
