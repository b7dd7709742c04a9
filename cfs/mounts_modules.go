package cfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

const (
	// usersMounts leads to the mount namespace of people, for programs that the kernel starts. Its directory is a
	// mount that is not shared: nothing else can hold a namespace (mount_namespaces(7)).
	usersMounts = "/run/ssi/users/mnt"
	// modprobe is what the kernel starts for a module, as the setting modprobePath says.
	modprobe     = "/run/ssi/modprobe"
	modprobePath = "/proc/sys/kernel/modprobe"
	// ModprobeRole is the role that finds the module.
	ModprobeRole = "modprobe"

	modprobeScript = "#!/bin/sh\nexec /sbin/ssi " + ModprobeRole + " \"$@\"\n"
)

// offerModules has the kernel find the modules of the shared root: the root in memory has those that the machine
// needed to boot. It is for nodes that live in the shared root.
func (r *Root) offerModules(ctx context.Context) error {
	if r.Container {
		return nil
	}
	namespace, err := r.openOfUsers(ctx, "ns/mnt")
	if err != nil {
		return err
	}
	defer func() { _ = namespace.Close() }()
	dir := filepath.Dir(usersMounts)
	_ = unix.Unmount(usersMounts, unix.MNT_DETACH) // those of an earlier daemon
	_ = unix.Unmount(dir, unix.MNT_DETACH)
	if err := errors.Join(os.MkdirAll(dir, 0o700), unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=700"),
		unix.Mount("", dir, "", unix.MS_PRIVATE, ""),
		os.WriteFile(usersMounts, nil, 0o600)); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	if err := unix.Mount(fmt.Sprintf("/proc/self/fd/%d", namespace.Fd()), usersMounts, "", unix.MS_BIND,
		""); err != nil {
		return fmt.Errorf("bind %s: %w", usersMounts, err)
	}
	if err := os.WriteFile(modprobe, []byte(modprobeScript), 0o700); err != nil { //nolint:gosec // a program
		return err
	}
	return os.WriteFile(modprobePath, []byte(modprobe), 0o644)
}

// loadFar loads a module as the kernel would.
func loadFar(ctx context.Context, module string) error {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	if out, err := exec.CommandContext(ctx, modprobe, module).CombinedOutput(); err != nil {
		return fmt.Errorf("load the module %s: %w: %.200s", module, err, out)
	}
	return nil
}

// EnterUsers puts the calling thread, which must be locked, into the mount namespace of people.
func EnterUsers() error {
	path := usersMounts
	if init, inside := keeper.World(); init != 0 && !inside { // the kernel starts its helpers outside
		path = fmt.Sprintf("/proc/%d/root%s", init, path)
	}
	ns, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("nobody lives in another root here: %w", err)
	}
	defer func() { _ = ns.Close() }()
	if err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS)); err != nil {
		return fmt.Errorf("enter the shared root: %w", err)
	}
	return nil
}

// LoadAny loads a module of this machine, or else of the shared root.
func (r *Root) LoadAny(ctx context.Context, module string) error {
	if state, _ := os.ReadFile("/sys/module/" + module + "/initstate"); string(state) == "live\n" {
		return nil
	}
	err := r.Load(module)
	if err != nil && r.Memory {
		return loadFar(ctx, module)
	}
	return err
}
