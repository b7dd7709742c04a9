package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os/signal"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs"
	"ssi/cfs/cfsd"
	"ssi/cluster"
	"ssi/init/boot"
	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/node/host"
	"ssi/vproc"
)

const (
	// identityCheck is how often a node looks whether it is still the node of its
	// cluster that it was.
	identityCheck = 3 * time.Second
	// joinPause is how long a machine waits between tries to join.
	joinPause    = 200 * time.Millisecond // after the first try; it grows by half
	maxJoinPause = 10 * time.Second
	joinTimeout  = 5 * time.Second
	// failedPause is how long a daemon that could not start tells everyone why,
	// before it tries again.
	failedPause = 10 * time.Second
	// leaveTimeout is how long an orderly departure may take.
	leaveTimeout = 8 * time.Second
	// partsTimeout is how long the parts may take to end where they may wait for CFS.
	partsTimeout = 5 * time.Second
)

// Run is the role node. It returns when the daemon is to be started anew.
func Run(version string) int {
	// Three processors more than the machine has: when bulk data keeps all of them
	// busy, the membership's messages still find one at once; and the goroutines that wait in the
	// kernel, for caught calls and for those of other nodes, each keep one for some time.
	runtime.GOMAXPROCS(runtime.NumCPU() + 3)
	collectLater()
	settings, cfgErr := host.LoadSettings()
	cfg := settings.Config
	log := host.Log("node", cfg.LogLevel, host.ConsoleNews()...)
	if err := boot.SetLogJSON(cfg.LogFormat == config.LogJSON); err != nil {
		log.Warn("cannot apply log_format", "err", err)
	}
	n := &role{cfg: cfg, settings: settings, log: log, version: version}
	if cfgErr == nil {
		n.cfg.Root, n.refused = cfs.KindNow(cfg)
		if _, later := cfs.KindNow(settings.File); later != nil {
			n.refused = later
		}
	}
	if settings.Problem != nil {
		log.Error("using the last working configuration", "op", "config", "err", settings.Problem)
	}
	keep, err := keeper.Open(log, n.exits.Exited)
	if err != nil {
		log.Error("start", "err", err)
		return 1
	}
	defer func() { _ = keep.Close() }()
	n.keep = keep
	keep.StartHeartbeat()
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	defer context.AfterFunc(ctx, n.markStopped)() // a slow shutdown ends with SIGKILL
	go cacheProgram(ctx, log)                     // nothing waits for it, because it may wait for a disk
	err = cfgErr
	if err == nil {
		err = n.run(ctx)
	}
	switch {
	case ctx.Err() != nil:
		n.markStopped()
		return 0
	case errors.Is(err, cluster.ErrRestart), err != nil && settings.MarkFailed(err):
		log.Warn("restarting", "err", err)
		if n.hasCFS() { // which answers no thread of this daemon before the next one has joined
			_ = keep.StartAnew() // else PID 1 waits, as for any other
		}
		return 0
	}
	log.Error("the node cannot run", "err", err)
	n.markStopped()
	ctx, cancel := context.WithTimeout(ctx, failedPause)
	defer cancel()
	n.explain(ctx, err)
	return 1
}

// role is the node daemon.
type role struct {
	settings host.Settings // as loaded; cfg has the name and root that are in effect

	cfg     config.Config
	log     *slog.Logger
	refused error // why the root is not that of ssi.toml
	version string
	keep    *keeper.Client
	local   *net.UnixListener
	machine *host.Machine // nil: another init cares for it
	reports *reporter     // nil: no other node booted this one
	exits   vproc.Exits
	files   *cfsd.Control // nil before the node is assembled

	mu    sync.Mutex
	talks func() []netip.Addr // the addresses over which the nodes talk now; nil before they do
}

func (n *role) markStopped() {
	if err := host.MarkStopped(); err != nil {
		n.log.Warn("some changes to ssi.toml will need a reboot", "op", "config", "err", err)
	}
}

// hasCFS reports whether users of this node have files by CFS.
func (n *role) hasCFS() bool { return n.files != nil && len(n.files.Plan().Mounts) > 0 }

// inUse are the addresses that must not go while the nodes talk over them.
func (n *role) inUse() []netip.Addr {
	n.mu.Lock()
	talks := n.talks
	n.mu.Unlock()
	if talks == nil {
		return nil
	}
	return talks()
}

func (n *role) setTalks(talks func() []netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.talks = talks
}

// run serves as a node until ctx ends, and leaves in order then.
func (n *role) run(ctx context.Context) error {
	if err := n.listen(); err != nil {
		return err
	}
	var err error
	resolvConf := "/etc/resolv.conf"
	if n.cfg.Root == config.RootCFS {
		resolvConf = cfs.ResolvConf
	}
	if err := vproc.GuardForwardedSockets(n.cfg.StateDir, n.machine.Load); err != nil {
		n.log.Warn("connections of migrated processes may be reset during the boot", "op", "steer", "err", err)
	}
	if n.machine, err = host.Open(n.cfg, resolvConf, n.log, n.inUse); err != nil {
		return err
	}
	defer n.machine.Close()
	if err := n.machine.Wait(ctx); err != nil {
		return err
	}
	defer func() { n.reports.close() }()
	if err := n.admit(ctx); err != nil {
		return err
	}
	if now, err := host.LoadConfig(); err == nil && len(config.Changes(n.settings.Config, now)) > 0 {
		return fmt.Errorf("%w: ssi.toml changed while the machine waited to join", cluster.ErrRestart)
	}
	a, err := n.assemble()
	if err != nil {
		return err
	}
	return a.serveAndClose(ctx)
}
