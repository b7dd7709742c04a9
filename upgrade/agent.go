package upgrade

import (
	"context"
	"log/slog"
	"os"
	"sync"

	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
)

// Config is what a node needs for its upgrades.
type Config struct {
	Cluster  *cluster.Cluster
	Keep     *keeper.Client
	Log      *slog.Logger
	Version  string
	StateDir string

	// InView calls a function in the mount namespace of users.
	InView func(func() error) error
	// Root is that of ssi.toml, and Taken reports whether users have the one of another machine.
	Root  string
	Taken func() bool
	// Answer returns when the roles that are tried have answered.
	Answer func(context.Context) error
	// Outside has a process 1 beyond the role init execute the installed program.
	Outside func() error
}

// Agent is the part of a node daemon that upgrades it.
type Agent struct {
	Config
	sums  sums
	busy  sync.Mutex
	left  record                 // by an earlier daemon
	begun chan api.UpgradeParams // of capacity 1: for Run
}

// New answers the local socket and other nodes. Run does the rest.
func New(c Config, local *api.Server) *Agent {
	a := &Agent{Config: c, left: readRecord(), begun: make(chan api.UpgradeParams, 1)}
	_ = os.Remove(a.stagedPath()) // of an upgrade that has stopped
	t := c.Cluster.Transport()
	offer(t, local, api.MethodUpgradeStatus, func(context.Context, api.UpgradeParams) (api.UpgradeStatus, error) {
		return a.Status(), nil
	})
	offer(t, local, api.MethodUpgradeSwitch, a.begin)
	t.Handle(methodYield, ics.JSON(a.yield))
	t.Handle(methodCover, ics.JSON(a.coverAgain))
	t.HandleBulk(api.MethodUpgradeStage, a.receive)
	local.Handle(api.MethodUpgradeStage, api.With(a.send))
	return a
}

// offer has a method of the local socket served by the node that it names.
func offer[R any](t *ics.Transport, local *api.Server, method string,
	f func(context.Context, api.UpgradeParams) (R, error)) {
	t.Handle(method, ics.JSON(f))
	local.Handle(method, api.Limited(true, api.Answers(func(ctx context.Context, p api.UpgradeParams) (R, error) {
		return ics.CallJSON[R](ctx, t, p.Node, method, p)
	})))
}

// occupy takes a.busy, unless something is under way.
func (a *Agent) occupy() error {
	if a.busy.TryLock() {
		if readRecord().Step == "" {
			return nil
		}
		a.busy.Unlock()
	}
	return errno.New(errno.Exists, "", 0, "the node is being upgraded or reloaded; wait until that finishes")
}
