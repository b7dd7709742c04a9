package node

import (
	"context"

	"ssi/cluster"
	"ssi/init/boot"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/lvs"
	"ssi/lvs/port"
	"ssi/lvs/relay"
	"ssi/lvs/table"
)

// addLVS adds the parts for the virtual addresses: who serves which port, and who directs.
func (a *assembly) addLVS(c *cluster.Cluster, local *api.Server, loads func(context.Context) map[id.Node]int,
	units port.Units) *lvs.Director {
	var ports *port.Service
	director := lvs.New(lvs.Config{Cluster: c, Settings: a.cfg.CVIP, Log: a.log,
		Table: func() (table.Table, <-chan struct{}) { return ports.Table() },
		Relay: func() table.Forwarder { return relay.New(a.log) },
		Load:  func(modules []string) error { return sys.OnThread(func() error { return LoadModules(modules) }) }})
	ports = port.New(port.Config{Cluster: c, Log: a.log, Stats: director.Stats, Loads: loads,
		Directs: func() bool { return director.Status().Does != "" }, Virtual: director.Configured,
		Addresses: director.Addresses, Units: units})
	ports.Register(local)
	a.add(Part{Name: "ports", Status: ports.Status, Run: func(ctx context.Context) error {
		ports.Run(ctx)
		return nil
	}})
	a.add(Part{Name: "virtual address", Serve: director.Serve, Fence: director.Fence, Status: director.Status,
		Run: func(ctx context.Context) error {
			if boot.InMemory() { // the modules may come with the root
				select {
				case <-a.rooted:
				case <-ctx.Done():
				}
			}
			director.Run(ctx)
			return nil
		}})
	return director
}
