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

// Enter makes of the calling thread what the role spawn is, whose processes are
// in the process space: it sees the clusterwide /proc, and its calls go through the
// gate. It is not in the cgroup of those that end when the node loses the cluster: who
// is at the console is needed then.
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

// IdentityPoll is how often a machine without a cluster looks whether it has one now.
const IdentityPoll = 100 * time.Millisecond

// PrepareUsers makes the thread of the role spawn what users' processes are to
// inherit: the view with the clusterwide /proc, and the filter of the gate. It
// waits until this machine is a node, for the filter depends on its number.
func PrepareUsers(log *slog.Logger, stateDir string) func(*keeper.Client) (spawn.Views, error) {
	return func(keep *keeper.Client) (views spawn.Views, err error) {
		views.MakeLocal = procfs.Local
		ident, ok := awaitIdentity(stateDir, keep.Done())
		if !ok {
			return views, keeper.ErrLost
		}
		if err := procfs.Setup(log, keep); err != nil {
			log.Error("programs see the processes of this node only", "op", "view", "err", err)
		} else if views.Users, err = procfs.View(keep); err != nil {
			return views, err
		}
		installed, err := installFilter(keep, ident.Node, sys.InstallFilter)
		if !installed {
			log.Error("programs cannot act on processes of other nodes", "op", "gate", "err", err)
			return views, nil
		}
		return views, err
	}
}

// installGate puts a thread behind the gate, and hands the listener to PID 1, under
// a number that no earlier one had: the time since the boot. It reports whether the thread is
// behind it: with an error it must not be used then, since the kernel refuses what nobody
// listens to.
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
	slot := "place of " + name // so that there is one when it is too late to do without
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
