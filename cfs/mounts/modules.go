package mounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

const (
	// usersMounts is a bind mount of the users' mount namespace, for programs that the kernel starts. Its directory
	// must be a private mount; see mount_namespaces(7).
	usersMounts = "/run/ssi/users/mnt"
	// modprobe is the helper that the kernel runs to load a module. The sysctl at modprobePath selects it.
	modprobe     = "/run/ssi/modprobe"
	modprobePath = "/proc/sys/kernel/modprobe"
	// ModprobeRole is the subprocess that finds and loads a module.
	ModprobeRole = "modprobe"

	modprobeScript = "#!/bin/sh\nexec /sbin/ssi " + ModprobeRole + " \"$@\"\n"
)

// setupTimeout limits loading a module, and waiting for the lock manager.
const setupTimeout = 30 * time.Second

// Modules loads kernel modules from the machine's own root or from the shared root.
type Modules struct {
	Users     *Namespace
	Memory    bool                      // the machine's own root is in memory
	Container bool                      // the node shares its kernel with a host
	Load      func(module string) error // loads a kernel module from the machine's own root
}

// InstallHelper lets the kernel load modules from the shared root, which must be mounted. The in-memory root has only
// the modules needed to boot.
func (ms *Modules) InstallHelper(ctx context.Context) error {
	if ms.Container {
		return nil
	}
	namespace, err := ms.Users.OpenProc(ctx, "ns/mnt")
	if err != nil {
		return err
	}
	defer func() { _ = namespace.Close() }()
	dir := filepath.Dir(usersMounts)
	_ = unix.Unmount(usersMounts, unix.MNT_DETACH) // left by an earlier daemon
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
	if err := os.WriteFile(modprobe, []byte(modprobeScript), 0o700); err != nil { //nolint:gosec // executable
		return err
	}
	return os.WriteFile(modprobePath, []byte(modprobe), 0o644)
}

// loadWithHelper loads a module through the kernel's modprobe helper.
func loadWithHelper(ctx context.Context, module string) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	if out, err := exec.CommandContext(ctx, modprobe, module).CombinedOutput(); err != nil {
		return fmt.Errorf("load the module %s: %w: %.200s", module, err, out)
	}
	return nil
}

// EnterUsers moves the calling thread, which must be locked, into the users' mount namespace.
func EnterUsers() error {
	path := usersMounts
	if init, inside := keeper.World(); init != 0 && !inside { // helpers start outside the systemd namespace
		path = fmt.Sprintf("/proc/%d/root%s", init, path)
	}
	ns, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("this node has not mounted a shared root: %w", err)
	}
	defer func() { _ = ns.Close() }()
	if err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS)); err != nil {
		return fmt.Errorf("enter the shared root: %w", err)
	}
	return nil
}

// LoadAny loads a module from the machine's own root, or else from the shared root.
func (ms *Modules) LoadAny(ctx context.Context, module string) error {
	if state, _ := os.ReadFile("/sys/module/" + module + "/initstate"); string(state) == "live\n" {
		return nil
	}
	err := ms.Load(module)
	if err != nil && ms.Memory {
		return loadWithHelper(ctx, module)
	}
	return err
}
