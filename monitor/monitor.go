package monitor

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// watchInterval is the time between two samples of the packet loss and the placed services.
const watchInterval = 2 * time.Second

// Config is what other parts of a node know. The functions must be quick.
type Config struct {
	Cluster  *cluster.Cluster
	Version  string
	Rack     string
	StateDir string

	Status       func() *api.ClusterStatus // without asking anybody
	Machine      func() []byte             // an api.MachineReport in JSON
	Program      func() api.UpgradeStatus
	Director     func() (id.Node, []netip.Addr)
	Certificates func() []api.Certificate
	Round        func() *api.RoundProgress
	// Served is where users have the disks that this node serves, by where it has mounted them.
	Served func() map[string]string

	// These may take their time.
	CFS      func(ctx context.Context, servers bool) (api.CFSStatus, error)
	Services func(context.Context) ([]api.ServiceStatus, error)
	Support  func(context.Context) map[string]string // the files of this node for a bundle
}

// Monitor is the part of a node daemon.
type Monitor struct {
	Peers
	c       Config
	census  census
	history history
	paths   paths
	events  serviceLog
}

// New answers the local socket and other nodes.
func New(c Config, local *api.Server) *Monitor {
	t := c.Cluster.Transport()
	m := &Monitor{Peers: Peers{t}, c: c}
	t.Handle(MethodCard, ics.JSON(m.card))
	t.Handle(MethodHistory, ics.JSON(m.history.get))
	t.Handle(methodMigrate, ics.JSON(func(ctx context.Context, p api.MigrateProcess) (api.Migration, error) {
		return ask[api.Migration](ctx, api.ProcessMigrate, p)
	}))
	t.Handle(methodPing, ics.JSON(func(context.Context, struct{}) (struct{}, error) { return struct{}{}, nil }))
	t.Handle(MethodCheckup, ics.JSON(m.checkup))
	t.Handle(api.MethodFacts, ics.JSON(m.ownFacts))
	local.Handle(api.MethodFacts, api.Limited(false, api.Answers(m.facts)))
	t.Handle(api.MethodSupport, ics.JSON(func(ctx context.Context, _ struct{}) (api.SupportFiles, error) {
		return api.SupportFiles{Files: c.Support(ctx)}, nil
	}))
	local.Handle(api.MethodSupport, api.Limited(true,
		api.Answers(func(ctx context.Context, p api.SupportParams) (api.SupportFiles, error) {
			return ics.CallJSON[api.SupportFiles](ctx, t, p.Node, api.MethodSupport, nil)
		})))
	return m
}

// Run samples the load, the packet loss and the placed services until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.recordHistory(ctx) })
	for retry.Pause(ctx, watchInterval) == nil {
		m.paths.record(m.Transport.TakeTraffic())
		m.watchServices()
	}
	return nil
}

// ask calls a method of this daemon.
func ask[R any](ctx context.Context, method string, params any) (reply R, err error) {
	c, err := api.Dial(ctx)
	if err != nil {
		return reply, err
	}
	defer func() { _ = c.Close() }()
	err = c.Call(ctx, method, params, &reply)
	return reply, err
}
