package vproc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cluster"
	"ssi/internal/ctxnode"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/procfs"
)

// Admit is like Enter for another process, which must be single-threaded and owned by root, and need not cooperate. It
// does the work of a PAM module, which a static program cannot be. The calling process must exit soon after ctx ends.
func Admit(ctx context.Context, log *slog.Logger, stateDir string, pid int) error {
	ident, err := cluster.ReadIdentity(stateDir)
	if err != nil {
		return err
	}
	keep, err := keeper.Dial(log)
	if err != nil {
		return err
	}
	defer func() { _ = keep.Close() }()
	if err := checkView(ctx, keep); err != nil {
		return err
	}
	view, err := procfs.View(keep)
	if err != nil {
		return err
	}
	defer func() { _ = view.Close() }()
	dir, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid))
	if err != nil {
		return err
	}
	return sys.OnThread(func() (err error) {
		p, err := inject.Seize(ctx, pid, nil)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, p.Release()) }()
		if _, err := installFilter(keep, ident.Node, p.InstallFilter); err != nil {
			return err
		}
		ns, err := p.Main().Call("open the cluster's mount namespace", unix.SYS_OPENAT, unix.AT_FDCWD,
			fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), view.Fd()), unix.O_CLOEXEC)
		if err != nil {
			return err
		}
		var b inject.Batch
		b.Call("enter the cluster's mount namespace", unix.SYS_SETNS, ns, unix.CLONE_NEWNS)
		b.Try(unix.SYS_CLOSE, ns)
		b.Try(unix.SYS_CHDIR, dir)
		return p.Main().Run(&b)
	})
}

// checkView fails if the clusterwide /proc is unresponsive.
func checkView(ctx context.Context, keep *keeper.Client) error {
	answer := make(chan error, 1)
	go func() { // abandoned if /proc hangs
		answer <- procfs.InView(keep, func() error { _, err := os.Readlink("/proc/self"); return err })
	}()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return fmt.Errorf("the clusterwide /proc is not responding: %w", context.Cause(ctx))
	}
}

// HangUp ends the sessions that Admit let in, which would have no /proc if the process space stops before the machine.
// The init daemon ends the sessions in its own cgroup.
func HangUp(keep *keeper.Client) error {
	view, err := procfs.View(keep)
	if errors.Is(err, procfs.ErrNoView) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = view.Close() }()
	ours, err := view.Stat()
	if err != nil {
		return err
	}
	pids, err := proc.Numbers("/proc")
	for _, pid := range pids {
		its, gone := os.Stat(fmt.Sprintf("/proc/%d/ns/mnt", pid))
		_, inContext := ctxnode.Of(pid)
		if cgroup, _ := proc.File(pid, "cgroup"); gone == nil && (os.SameFile(ours, its) || inContext) &&
			!strings.Contains(string(cgroup), "/ssi") {
			_, _ = unix.Kill(pid, unix.SIGTERM), unix.Kill(pid, unix.SIGHUP)
		}
	}
	return err
}
