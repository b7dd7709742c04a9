package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"time"

	"ssi/cfs"
	"ssi/cfs/cfsd"
	"ssi/cluster"
	"ssi/init/boot"
	"ssi/init/world"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/node/host"
	"ssi/vproc"
)

// LoginSpace lets logins on the console of this machine into the process space.
func LoginSpace() boot.Space {
	cfg, err := host.LoadConfig()
	if err != nil { // the node daemon says so, and cannot run
		cfg = config.Default()
	}
	return boot.Space{
		Ready: func(ctx context.Context) (bool, string) { return serves(ctx, cfg.StateDir) },
		Enter: func(keep *keeper.Client) error { return vproc.Enter(host.Log("login", "info"), cfg.StateDir, keep) },
		Rooted: func() bool {
			_, rooted := cfs.Rooted()
			return rooted
		},
		Coming:  func() bool { return coming(cfg.StateDir) },
		Beneath: beneath(cfg),
	}
}

// beneath returns boot.Space.Beneath for this machine.
func beneath(cfg config.Config) *boot.Beneath {
	served := func() bool {
		_, err := cluster.ReadIdentity(cfg.StateDir)
		return err == nil
	}
	// A root is copied to [[storage]] when the cluster is created. Later writes to the original would reach no node.
	if copies := cfs.StoresRoot(cfg) && !served(); !copies && !cfs.ExportsOwnRoot(cfg) {
		return nil
	}
	return &boot.Beneath{Served: served, Writable: cfs.BareDirs(cfg.StateDir), DaemonMounts: cfsd.Dir,
		Mark: keeper.RunDir + "/unprotected"}
}

const (
	// enteredMark is there once a console has found the root by CFS open to logins.
	enteredMark = keeper.RunDir + "/root-entered"
	comingAsk   = 2 * time.Second
)

// coming reports whether a login now would be beneath CFS only because the machine still starts. Its root may be
// served some time before the node is UP.
func coming(stateDir string) bool {
	if _, err := os.Stat(enteredMark); err == nil || !cfs.Replaced() {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), comingAsk)
	defer cancel()
	ready, why := serves(ctx, stateDir)
	if ready {
		_ = os.WriteFile(enteredMark, nil, 0o644) // else a console waits when the node has lost its cluster
	}
	return why != ""
}

// serves reports whether this machine is a node that is UP, as its daemon says, and
// why not if it is a node.
func serves(ctx context.Context, stateDir string) (ready bool, why string) {
	if _, err := cluster.ReadIdentity(stateDir); errors.Is(err, fs.ErrNotExist) {
		return false, ""
	}
	if cfs.Coming() { // who entered now would lose /run and /proc to the new root
		return false, "its root is not served by CFS yet"
	}
	c, err := api.DialPath(ctx, api.Socket)
	if err != nil {
		return false, fmt.Sprintf("the node daemon is not running: %v", err)
	}
	defer func() { _ = c.Close() }()
	var status api.ClusterStatus
	if err := c.Call(ctx, api.MethodClusterStatus, api.StatusParams{}, &status); err != nil {
		return false, fmt.Sprintf("the node daemon is not ready: %v", err)
	}
	i := slices.IndexFunc(status.Nodes, func(n api.NodeInfo) bool { return n.Node == status.Self })
	if i < 0 || status.Nodes[i].State != api.Up && status.Nodes[i].State != api.Shutdown {
		return false, "this node is not UP"
	}
	return true, ""
}

// admitTime is how long a login waits for the process space; then it is one of this machine alone.
const admitTime = 10 * time.Second

// RunPAM is the role pam, which pam_exec(8) runs when sshd, cron or systemd open a session: it lets its parent into
// the process space. It keeps nobody out.
func RunPAM([]string) int {
	if os.Getenv("PAM_TYPE") != "open_session" || os.Geteuid() != 0 || !world.Unconfined() {
		return 0
	}
	cfg, err := host.LoadConfig()
	if err != nil { // the node daemon says so, and cannot run
		cfg = config.Default()
	}
	ctx, cancel := context.WithTimeout(context.Background(), admitTime)
	defer cancel()
	ready, why := serves(ctx, cfg.StateDir)
	if ready {
		if err := vproc.Admit(ctx, slog.New(slog.DiscardHandler), cfg.StateDir, os.Getppid()); err != nil {
			why = err.Error()
		}
	}
	if why != "" {
		fmt.Println("This login sees the processes of this machine only:", why)
	}
	return 0
}
