package lab

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/vm"
	"ssi/netboot"
)

const (
	rootLabel = "ssi-root"
	// rootSpare is the free room on the disk of node 1 that has the root of all, in bytes.
	rootSpare = 1 << 30
	// rootBoot is what node 1 is told to boot from it.
	rootBoot = " root=LABEL=" + rootLabel + " rootfstype=ext4 init=/sbin/ssi"
)

// rootDisk makes the disk of node 1 with the root of all machines: a copy of the distribution in o.Root, with ssi, the
// kernel's modules and what else makes it that of a node. state is the state of node 1.
func (v *VM) rootDisk(ctx context.Context, o *Options, state string) error {
	return sys.OnThread(func() error { // whose mounts nobody else sees
		if err := errors.Join(unix.Unshare(unix.CLONE_NEWNS),
			unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")); err != nil {
			return err
		}
		dir := dirOf(o.Name)
		changes, root := filepath.Join(dir, "changes"), filepath.Join(dir, "root")
		if err := errors.Join(os.Mkdir(changes, 0o755), os.Mkdir(root, 0o755)); err != nil {
			return err
		}
		if err := layer(changes, "root", o.Root, root); err != nil {
			return err
		}
		// the disk has all of it
		defer func() { _ = errors.Join(unix.Unmount(root, unix.MNT_DETACH), os.RemoveAll(changes)) }()
		if err := openRoot(root); err != nil {
			return fmt.Errorf("lab: %s: %w", o.Root, err)
		}
		for path, text := range map[string]string{configDir + "/ssi.toml": firstConfig(o),
			"/etc/hostname": Host(1) + "\n", "/etc/fstab": "LABEL=" + rootLabel + " / ext4 defaults 0 1\n"} {
			if err := writeNew(filepath.Join(root, path), text, 0o644); err != nil {
				return err
			}
		}
		modules := filepath.Join(root, "/lib/modules")
		if err := os.MkdirAll(modules, 0o755); err != nil {
			return err
		}
		for _, c := range [][]string{{o.Binary, filepath.Join(root, "/sbin/ssi")}, {v.Modules, modules},
			{state + "/.", filepath.Join(root, stateDir)}} {
			if out, err := exec.CommandContext(ctx, "cp", "-a", c[0], c[1]).CombinedOutput(); err != nil {
				return fmt.Errorf("copy %s: %w: %.200s", c[0], err, out)
			}
		}
		if err := netboot.Give(filepath.Join(root, stateDir, "netboot")); err != nil {
			return err
		}
		// modprobe(8) reads binary files, which the scripts of a package of the kernel make; without it ssi alone
		// loads modules.
		if _, err := os.Stat(filepath.Join(root, "/sbin/depmod")); err == nil {
			if out, err := exec.CommandContext(ctx, "chroot", root, "/sbin/depmod",
				filepath.Base(v.Modules)).CombinedOutput(); err != nil {
				return fmt.Errorf("depmod: %w: %.200s", err, out)
			}
		}
		if o.Services {
			hooks := exec.CommandContext(ctx, "chroot", root, "/sbin/ssi", "install", "--hooks")
			if out, err := hooks.CombinedOutput(); err != nil {
				return fmt.Errorf("ssi install --hooks: %w: %.200s", err, out)
			}
		}
		size, err := sizeOf(root)
		if err != nil {
			return err
		}
		var free unix.Statfs_t
		if err := unix.Statfs(dir, &free); err != nil {
			return err
		}
		if have := int64(free.Bavail) * free.Bsize; size > have {
			return errno.New(errno.Full, "lab", 0,
				"%s has %d MB, and there is room for %d in %s: use a smaller distribution", o.Root, size>>20,
				have>>20, dir)
		}
		return makeDisk(ctx, filepath.Join(dir, firstDisk), root, rootLabel, size+size/8+rootSpare)
	})
}

// openRoot lets root log in without a password, on the console of a machine. It fails if a directory that the lab
// writes to leads out of the distribution by a symbolic link: to one of this machine.
func openRoot(dir string) error {
	r, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }()
	for _, name := range []string{"etc", "sbin", "lib/modules", "var/lib"} {
		if _, err := r.Stat(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	const shadow = "etc/shadow"
	b, err := r.ReadFile(shadow)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return r.WriteFile(shadow, regexp.MustCompile(`(?m)^root:[^:]*:`).ReplaceAll(b, []byte("root::")), 0o640)
}

// sizeOf is how many bytes the files of a file system have, below a directory.
func sizeOf(dir string) (size int64, err error) {
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) { // removed meanwhile
			return nil
		}
		var st unix.Stat_t
		if err == nil {
			err = unix.Lstat(path, &st)
		}
		size += st.Blocks * 512
		return err
	})
	return size, err
}

// makeDisk makes a disk with a file system that has what is in a directory.
func makeDisk(ctx context.Context, disk, from, label string, size int64) error {
	if err := vm.CreateDisk(disk, size); err != nil {
		return err
	}
	out, err := exec.CommandContext(ctx, makeFS, "-q", "-F", "-t", "ext4", "-L", label, "-d", from,
		disk).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", makeFS, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// whereShell tells by its exit status where a shell lives: 0 in the root of node 1, 1 in memory, 2 in the memory that
// its machine has left, out of which /run was moved, or beside a root that a new login would get.
const whereShell = `test -e ` + keeper.RunDir + ` || exit 2
while read -r _ at kind _; do case "$at $kind" in "/ nfs"*|"/ fuse.cfs") exit 0;; esac; done 2>/dev/null </proc/mounts
test -e ` + api.RootMark + ` && test "$(ssi clusternode_getstate 1)" = UP && exit 2
exit 1`

// moveIn waits until the machine has the root of node 1, and has the shell on its console be one that lives there.
// By CFS node 1 needs that, too: what it wrote to its bare disk the others would miss.
func (g *guest) moveIn(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, shellTime)
	defer cancel()
	for {
		status, err := g.shell.run(ctx, whereShell, false, func([]byte) error { return nil })
		if err != nil {
			return err
		}
		if status == 0 { // it came late enough
			return nil
		}
		if status == 2 {
			break
		}
		if err := retry.Pause(ctx, vmPoll); err != nil {
			return errno.New(errno.Timeout, "start", g.n,
				"it did not mount the root of node 1; last console output: %s", g.words())
		}
	}
	if err := g.m.Send("exit"); err != nil {
		return err
	}
	g.shell.ready, g.shell.offered = false, g.n != 1 // that one asks for a login again
	return g.shell.open(ctx)
}
