package node

import (
	"cmp"
	"context"

	securejoin "github.com/cyphar/filepath-securejoin"

	"ssi/applet"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/node/host"
)

// Bootstrap makes this machine a node by writing its files: what `cluster init`
// and `cluster join` do while no daemon has a cluster. Where a daemon runs they wait
// until it serves as that node.
type Bootstrap struct{ Version string }

// Init founds a cluster.
func (Bootstrap) Init(ctx context.Context, o applet.InitOptions) (applet.InitResult, error) {
	cfg, err := configOf(o)
	if err != nil {
		return applet.InitResult{}, err
	}
	profile := o.Profile
	if profile == "" {
		profile = cfg.Profile
	}
	addr, err := host.OwnAddr(o.Addr, cfg)
	if err != nil {
		return applet.InitResult{}, err
	}
	before, _ := cluster.ReadIdentity(cfg.StateDir) // none, or Found says what is wrong with it
	ident, tokens, err := cluster.Found(cluster.NewCluster{
		Dir: cfg.StateDir, Name: o.Name, Node: o.Node, Profile: profile, Addr: addr, Tokens: o.Tokens, Force: o.Force,
		Registry: o.Registry,
	})
	if err == nil && o.Root == "" {
		err = host.ForgetSettings()
	}
	if err != nil {
		return applet.InitResult{}, err
	}
	res := applet.InitResult{ID: ident.ID, Name: ident.Name, Node: ident.Node, Addr: addr, Tokens: tokens}
	if o.Root == "" {
		res.Pending = awaitAdoption(ctx, api.Dial, before, ident)
	}
	return res, nil
}

// configOf is the configuration of the system that founds a cluster, with its state directory as it is seen from here.
func configOf(o applet.InitOptions) (config.Config, error) {
	if o.Root == "" {
		return host.ReadConfig()
	}
	path, err := securejoin.SecureJoin(o.Root, config.Path)
	if err != nil {
		return config.Config{}, err
	}
	cfg, err := config.Load(path)
	if err != nil {
		return cfg, err
	}
	cfg.Addr = cmp.Or(cfg.Addr, o.Former)
	cfg.StateDir, err = securejoin.SecureJoin(o.Root, cfg.StateDir)
	return cfg, err
}

// Join asks a cluster to be let in.
func (b Bootstrap) Join(ctx context.Context, o applet.JoinOptions) (applet.JoinResult, error) {
	cfg, err := host.ReadConfig()
	if err != nil {
		return applet.JoinResult{}, err
	}
	before, _ := cluster.ReadIdentity(cfg.StateDir) // as in Init
	ident, err := join(ctx, cfg, o, b.Version)
	if err == nil {
		err = host.ForgetSettings()
	}
	if err != nil {
		return applet.JoinResult{}, err
	}
	return applet.JoinResult{ID: ident.ID, Name: ident.Name, Node: ident.Node,
		Pending: awaitAdoption(ctx, api.Dial, before, ident)}, nil
}

// join is what `cluster join` does, and the daemon that finds a join file.
func join(ctx context.Context, cfg config.Config, o applet.JoinOptions, version string) (cluster.Identity, error) {
	addr, err := host.OwnAddr(o.Addr, cfg)
	if err != nil {
		return cluster.Identity{}, err
	}
	r := cluster.JoinRequest{
		Dir: cfg.StateDir, Token: o.Token, Addrs: o.Addrs, Name: o.Name, Addr: addr, Witness: o.Witness,
		Version: version,
		Force:   o.Force, Named: o.Name != "", Configured: cfg.Name,
	}
	if !r.Named {
		if r.Name, err = host.NodeName(cfg); err != nil {
			return cluster.Identity{}, err
		}
	}
	return cluster.JoinAs(ctx, r)
}

// Rejoin puts the state of a node aside whose daemon cannot start.
func (Bootstrap) Rejoin(context.Context) (string, error) {
	cfg, err := host.LoadConfig()
	if err != nil {
		return "", err
	}
	return cluster.PutAside(cfg.StateDir)
}
