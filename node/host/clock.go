package host

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/cluster/ntp"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/netboot"
)

const (
	// clockMark is there once the clock was set since this machine was switched on:
	// from then on it is not simply stepped.
	clockMark = keeper.RunDir + "/clock-was-set"
	// setClockTime is how long a machine waits for the right time before it asks for
	// admission: two rounds of questions.
	setClockTime = 5 * time.Second
	// driftDir is where the drift of the clock is kept, below the state directory.
	driftDir = "ntp"
)

// Clock has the clock of this machine follow the one of the cluster.
type Clock struct {
	conf ntp.Config // as the service is opened
	mark string     // the file clockMark
	port uint16     // of NTP on the node that holds init
	self id.Node
	log  *slog.Logger

	allowed atomic.Pointer[timeClients]

	mu      sync.Mutex // guards service; a leaf
	service *ntp.Service
}

// timeClients is whom this node tells the time while it holds init: the other
// nodes, and machines that boot, which are no nodes yet.
type timeClients struct {
	nodes  map[netip.Addr]bool
	booted []netip.Prefix
}

func (c *timeClients) allow(a netip.Addr) bool {
	if a = a.Unmap(); c.nodes[a] {
		return true
	}
	for _, p := range c.booted {
		if p.Contains(a) {
			return true
		}
	}
	return false
}

// timeConfig is what all NTP services of this machine have in common. Where
// another init cares for the machine, its clock and port 123 are not ours.
func timeConfig(cfg config.Config, log *slog.Logger) ntp.Config {
	c := ntp.Config{Servers: cfg.Time.Servers, Log: log}
	c.Discipline, c.Why = ntp.MayDiscipline(Owned(), os.DirFS("/proc"))
	_, err := os.Stat(clockMark)
	c.Boot = errors.Is(err, fs.ErrNotExist)
	return c
}

// SetClock sets the clock by that of the node that booted this machine. It is
// tried for a short time only: a clock that is wrong is set later too, by then
// under the eyes of programs.
func SetClock(ctx context.Context, cfg config.Config, log *slog.Logger, bootedBy string) {
	c := timeConfig(cfg, log)
	if !c.Discipline || !c.Boot {
		return
	}
	err := setClockBy(ctx, c, bootedBy, clockMark, ntp.Port)
	if err != nil && ctx.Err() == nil {
		log.Warn("the clock was not set", "op", "time", "by", bootedBy, "err", err)
	}
}

func setClockBy(ctx context.Context, c ntp.Config, bootedBy, mark string, port uint16) error {
	u, err := url.Parse(bootedBy)
	if err != nil {
		return err
	}
	host, err := netip.ParseAddr(u.Hostname())
	if err != nil {
		return err
	}
	s := ntp.Open(c)
	s.Follow(ntp.Role{Addr: netip.AddrPortFrom(host, port)})
	select {
	case <-ctx.Done():
	case <-time.After(setClockTime):
		err = errors.New("the server did not report the time")
	case <-s.Synchronised():
		err = writeMark(mark)
	}
	return errors.Join(err, s.Close())
}

// writeMark needs no fsync: the file is to vanish with the machine's power.
func writeMark(path string) error { return os.WriteFile(path, nil, 0o644) }

// OpenClock starts the service of node self, which others reach at addr.
func OpenClock(cfg config.Config, log *slog.Logger, self id.Node, addr string) (*Clock, error) {
	k := &Clock{conf: timeConfig(cfg, log), mark: clockMark, port: ntp.Port, self: self, log: log}
	clients := &timeClients{}
	if own, ok := hostOf(addr); ok && Owned() {
		k.conf.Serve = cfg.Time.Serve
		k.conf.Dir = filepath.Join(cfg.StateDir, driftDir)
		k.conf.Listen, clients.booted = timeNetworks(cfg, log, own)
	}
	k.allowed.Store(clients)
	if err := k.open(); err != nil {
		return nil, err
	}
	return k, nil
}

// timeNetworks is where the time is served, and the networks of machines that boot.
func timeNetworks(cfg config.Config, log *slog.Logger, own netip.Addr) (listen []netip.AddrPort,
	booted []netip.Prefix) {
	add := func(_ string, p netip.Prefix, err error) {
		if err != nil {
			log.Warn("cannot serve time to booting machines", "op", "time", "err", err)
			return
		}
		booted = append(booted, p.Masked())
		if p.Addr() != own {
			listen = append(listen, netip.AddrPortFrom(p.Addr(), ntp.Port))
		}
	}
	listen = []netip.AddrPort{netip.AddrPortFrom(own, ntp.Port)}
	add(netboot.InterfaceOf(own))
	if cfg.Netboot.Enable && cfg.Netboot.Interface != "" {
		add(BootAddress(cfg, cfg.Netboot.Interface))
	}
	return listen, booted
}

func (k *Clock) open() error {
	k.conf.Allow = func(a netip.Addr) bool { return k.allowed.Load().allow(a) }
	if k.conf.Dir != "" {
		if err := os.MkdirAll(k.conf.Dir, 0o755); err != nil {
			return err
		}
	}
	s := ntp.Open(k.conf)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.service = s
	return nil
}

func (k *Clock) current() *ntp.Service {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.service
}

// watched is a cluster.Published.
type watched[T any] interface{ Get() (T, <-chan struct{}) }

// Follow follows the node that holds init until ctx ends. While this node is
// fenced, what it knows of that may be old: it goes on as before.
func (k *Clock) Follow(ctx context.Context, members watched[*member.View], serving watched[cluster.Serving]) {
	synced := k.current().Synchronised()
	for {
		view, viewChanged := members.Get()
		now, servingChanged := serving.Get()
		k.take(view)
		if now.OK {
			role := k.role(view)
			if role.Init && len(k.conf.Servers) == 0 && k.conf.Boot {
				// The others follow this clock from now on. It must not be stepped when
				// this node follows another one some day.
				synced = nil
				if err := k.wasSet(); err != nil {
					k.log.Warn("clock", "op", "time", "err", err)
				}
			}
			k.current().Follow(role)
		}
		select {
		case <-ctx.Done():
			return
		case <-viewChanged:
		case <-servingChanged:
		case <-synced:
			synced = nil
			if !k.conf.Discipline {
				continue
			}
			if err := writeMark(k.mark); err != nil {
				k.log.Warn("clock", "op", "time", "err", err)
			}
		}
	}
}

// wasSet opens the service anew, as one of a clock that was set.
func (k *Clock) wasSet() error {
	k.conf.Boot = false
	if !k.conf.Discipline {
		return nil
	}
	return errors.Join(k.current().Close(), k.open(), writeMark(k.mark))
}

// take notes who may ask for the time.
func (k *Clock) take(v *member.View) {
	c := &timeClients{nodes: make(map[netip.Addr]bool, len(v.Nodes)), booted: k.allowed.Load().booted}
	for _, n := range v.Nodes {
		if a, ok := hostOf(n.Info.Addr); ok {
			c.nodes[a] = true
		}
	}
	k.allowed.Store(c)
}

// role is what this node does for the time. Nobody is to be asked while the
// address of the node that holds init is not known.
func (k *Clock) role(v *member.View) ntp.Role {
	if v.Init == k.self {
		return ntp.Role{Init: true}
	}
	if a, ok := hostOf(v.Get(v.Init).Info.Addr); ok {
		return ntp.Role{Addr: netip.AddrPortFrom(a, k.port)}
	}
	return ntp.Role{}
}

// Status is for `cluster -v`.
func (k *Clock) Status() api.TimeStatus {
	s := k.current().Status()
	return api.TimeStatus{
		Source: s.Source, Refused: s.Refused, Stratum: int(s.Stratum),
		Offset: s.Offset, Delay: s.Delay, Jitter: s.Jitter, Dispersion: s.Dispersion, Frequency: s.Frequency,
		Updated:     s.Updated,
		Disciplined: s.Disciplined, Why: s.Why, Serving: s.Serving, ServeError: s.ServeError,
	}
}

// Part is what others see of it. Whom a node follows does not matter where another program sets the clock.
func (k *Clock) Part() (p api.PartInfo) {
	if why := k.Status().Refused; why != "" && k.conf.Discipline {
		p.Wrong, p.Todo = "not using a time server: "+why, "see [time] in ssi.toml"
	}
	return p
}

// Close ends it, after follow. The clock keeps its rate.
func (k *Clock) Close() {
	if k == nil {
		return
	}
	if err := k.current().Close(); err != nil {
		k.log.Warn("cannot save the clock drift", "op", "time", "err", err)
	}
}
