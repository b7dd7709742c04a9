package host

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"ssi/devfs/remote"
	"ssi/internal/config"
	"ssi/internal/kmod"
	"ssi/internal/netconf"
)

const (
	// carrierTime is how often a machine whose network does not come says what it
	// waits for.
	carrierTime = 5 * time.Second
	// settleTime is how long drivers that a node does not need wait for it to serve.
	settleTime = time.Minute
	// clusterParam is the kernel parameter of a machine that was booted over the
	// network: the URL of the node that booted it.
	clusterParam = "ssi.cluster"
)

// Machine is what the node daemon does for a machine whose init is ssi: its
// network, and the drivers of devices that appear.
type Machine struct {
	log    *slog.Logger
	net    *netconf.Manager
	load   func(module string) error
	cancel context.CancelFunc
	settle context.CancelFunc // see Settled: there is time for the drivers that can wait
	wg     sync.WaitGroup
}

// Open configures the network of this machine and watches its devices. It
// is nil where another init does that.
func Open(cfg config.Config, resolvConf string, log *slog.Logger, inUse func() []netip.Addr) (*Machine, error) {
	if !Owned() {
		return nil, nil
	}
	loader := sync.OnceValues(newLoader) // reading the index takes a slow machine a while
	o := netconf.Options{Interfaces: cfg.Interfaces, Interconnects: cfg.Interconnects(),
		ResolvConf: resolvConf, InUse: inUse, Log: log}
	if name, err := NodeName(cfg); err == nil {
		o.Host = name
	}
	load := func(name string) error {
		l, err := loader()
		if err == nil {
			_, err = l.Load(name)
		}
		return err
	}
	o.LoadModule = load
	manager, err := netconf.New(o)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	settled, settle := context.WithTimeout(ctx, settleTime)
	m := &Machine{log: log, net: manager, load: load, cancel: cancel, settle: settle}
	m.wg.Go(func() { manager.Run(ctx) })
	events, err := kmod.Listen()
	if err != nil {
		log.Warn("cannot load drivers for hotplugged devices", "op", "kmod", "err", err)
		return m, nil
	}
	hotplug := kmod.Hotplug{Loader: loader, Events: events, Settled: settled.Done(),
		Sys: "/sys", Log: log,
		// A disk of another node may wait for that node for hours.
		Links: &kmod.Links{Disks: kmod.Disks{Sys: "/sys", Dev: "/dev"}, Foreign: remote.OfOthers}}
	m.wg.Go(func() {
		defer func() { _ = events.Close() }()
		if err := hotplug.Run(ctx); err != nil {
			log.Error("cannot load drivers for hotplugged devices", "op", "kmod", "err", err)
		}
	})
	return m, nil
}

// Load loads a module of the kernel, with those that it needs.
func (m *Machine) Load(module string) error {
	if m != nil {
		return m.load(module)
	}
	l, err := newLoader()
	if err == nil {
		_, err = l.Load(module)
	}
	return err
}

// Settled tells that the node serves, and users have their root.
func (m *Machine) Settled() {
	if m != nil {
		m.settle()
	}
}

// Close leaves addresses and modules as they are: a daemon that is started anew
// goes on with them.
func (m *Machine) Close() {
	if m == nil {
		return
	}
	m.cancel()
	m.wg.Wait()
	m.net.Close()
}

// Wait waits until the nodes can talk, and says what it waits for.
func (m *Machine) Wait(ctx context.Context) error {
	if m == nil {
		return nil
	}
	for {
		try, cancel := context.WithTimeout(ctx, carrierTime)
		err := m.net.Wait(try)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		m.log.Warn("waiting for the network", "err", err)
	}
}
