package vproc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster"
	"ssi/internal/gate"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/vproc/procfs"
	"ssi/vproc/ptrace"
	"ssi/vproc/spawn"
)

// Enter moves the calling thread into the process space: it gets the clusterwide /proc and the seccomp filter. It
// stays outside the cgroup that fencing kills, because a console login is needed most at that time.
func Enter(log *slog.Logger, stateDir string, keep *keeper.Client) error {
	ident, err := cluster.ReadIdentity(stateDir)
	if err != nil {
		return err
	}
	if err := procfs.Setup(log, keep); err != nil {
		return err
	}
	_, err = installFilter(keep, ident.Node, sys.InstallFilter)
	return err
}

// InView calls f on a thread in the mount namespace of users' processes, once there is one. The clusterwide /proc is
// mounted there, which the node daemon must not read.
func (s *Space) InView(ctx context.Context, f func() error) error {
	return procfs.AwaitView(ctx, s.keep, f)
}

// usersRoot opens the root directory of users' processes, which on a machine without a disk is not that of the daemon.
func (s *Space) usersRoot() (root *os.File, err error) {
	err = procfs.InView(s.keep, func() (err error) {
		root, err = ptrace.OwnRoot()
		return err
	})
	if errors.Is(err, procfs.ErrNoView) {
		return ptrace.OwnRoot()
	}
	return root, err
}

// IdentityPoll is how often a machine checks whether it has joined a cluster.
const IdentityPoll = 100 * time.Millisecond

// PrepareUsers returns a function that gives the spawn daemon's thread what user processes inherit: the clusterwide
// /proc and the seccomp filter. It waits until the machine is a node, because the filter depends on the node number.
func PrepareUsers(log *slog.Logger, stateDir string) func(*keeper.Client) (spawn.Views, error) {
	return func(keep *keeper.Client) (views spawn.Views, err error) {
		views.MakeLocal = procfs.Local
		ident, ok := awaitIdentity(stateDir, keep.Done())
		if !ok {
			return views, keeper.ErrLost
		}
		if err := procfs.Setup(log, keep); errors.Is(err, procfs.ErrNoView) {
			return views, err // PID 1 restarts the daemon, and requests wait
		} else if err != nil {
			log.Error("cannot set up the clusterwide /proc; programs see only local processes",
				"op", "view", "err", err)
		} else if views.Users, err = procfs.View(keep); err != nil {
			return views, err
		}
		installed, err := installFilter(keep, ident.Node, sys.InstallFilter)
		if !installed {
			log.Error("cannot install the seccomp filter; programs cannot act on remote processes",
				"op", "gate", "err", err)
			return views, nil
		}
		return views, err
	}
}

// installFilter installs the seccomp filter and stores its listener with PID 1, using the time since boot as a unique
// number. It reports whether the filter was installed. If so, the thread is unusable after an error, because the
// kernel fails intercepted calls that have no listener.
func installFilter(keep *keeper.Client, node id.Node, by gate.Installer) (installed bool, err error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return false, fmt.Errorf("clock_gettime: %w", err)
	}
	name := listenerName(uint64(now.Nano()))
	null, err := os.Open(os.DevNull)
	if err != nil {
		return false, err
	}
	defer func() { _ = null.Close() }()
	slot := "place of " + name // reserve a slot first, since the filter cannot be removed
	if err := keep.Put(slot, null); err != nil {
		return false, err
	}
	listener, err := gate.InstallBy(node, by)
	if derr := keep.Drop(slot); err != nil {
		return false, errors.Join(err, derr)
	}
	defer func() { _ = listener.Close() }()
	return true, keep.Put(name, listener)
}

// awaitIdentity waits until this machine is a node of a cluster; ok is false if
// ended was closed before.
func awaitIdentity(stateDir string, ended <-chan struct{}) (ident cluster.Identity, ok bool) {
	tick := time.NewTicker(IdentityPoll)
	defer tick.Stop()
	for {
		if ident, err := cluster.ReadIdentity(stateDir); err == nil {
			return ident, true
		}
		select {
		case <-tick.C:
		case <-ended:
			return cluster.Identity{}, false
		}
	}
}
