package mounts

import (
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/internal/api"
	"ssi/internal/proc"
)

// CheckUsable returns an error unless the root mounted at dir has a shell that runs on this machine.
func CheckUsable(dir string) error {
	const shell = "/bin/sh"
	root, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(root) }()
	fd, err := openIn(root, shell, unix.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the root has no %s; it must contain a Linux distribution", shell)
	}
	if err != nil {
		return fmt.Errorf("open %s in the root: %w", shell, err)
	}
	f := os.NewFile(uintptr(fd), shell)
	defer func() { _ = f.Close() }()
	if _, err := f.Read(make([]byte, 1)); err != nil && !errors.Is(err, io.EOF) { // package elf would hide the cause
		return fmt.Errorf("in the root: %w", err)
	}
	program, err := elf.NewFile(f)
	if err != nil {
		return fmt.Errorf("the root's %s is not an ELF executable: %w", shell, err)
	}
	if want := elfMachines()[runtime.GOARCH]; want != program.Machine {
		return fmt.Errorf("the root's programs are for %v, but this machine is %v", program.Machine, want)
	}
	return nil
}

// CheckWritable returns an error if the root mounted at dir is read-only or full.
func CheckWritable(dir string) error {
	var st unix.Statfs_t
	switch err := unix.Statfs(dir, &st); {
	case err != nil:
		return err
	case st.Flags&unix.ST_RDONLY != 0:
		return errors.New("the shared root is read-only; check `dmesg` for disk errors")
	case st.Blocks > 0 && st.Bavail == 0, st.Files > 0 && st.Ffree == 0:
		return errors.New("the shared root is full; find large files with `du -x /` and remove some")
	}
	return nil
}

func elfMachines() map[string]elf.Machine {
	return map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}
}

// MachineDirs returns the mount points that belong to the machine and move along to a new root.
func MachineDirs() []string { return []string{"/proc", "/sys", "/dev", "/run", "/cluster"} }

// SwitchRoot makes the file system mounted at dir the root of this mount namespace, and moves MachineDirs into it. The
// new root applies to children of the calling thread and to processes that enter the namespace later. Existing
// processes keep the old root.
//
// SwitchRoot works like switch_root(8), because pivot_root(2) refuses the kernel's initial root.
func SwitchRoot(dir string) error {
	// MS_MOVE fails below a shared mount, and mounts become shared once a process has arrived from another node.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("disable mount propagation: %w", err)
	}
	var moved []string
	for _, d := range MachineDirs() {
		err := os.Mkdir(dir+d, 0o755)
		if err == nil || errors.Is(err, fs.ErrExist) {
			err = unix.Mount(d, dir+d, "", unix.MS_MOVE, "")
		}
		if errors.Is(err, unix.EINVAL) && d == "/cluster" { // nothing is mounted there: see procfs.Setup
			continue
		}
		if err != nil {
			for _, d := range moved {
				_ = unix.Mount(dir+d, d, "", unix.MS_MOVE, "")
			}
			return fmt.Errorf("move %s into the root: %w", d, err)
		}
		moved = append(moved, d)
	}
	if err := unix.Chdir(dir); err != nil {
		return err
	}
	if err := unix.Mount(".", "/", "", unix.MS_MOVE, ""); err != nil {
		return fmt.Errorf("make %s the root: %w", dir, err)
	}
	return unix.Chroot(".")
}

// CheckRootUnchanged returns an error if the mounted root is of a different kind than the published root p.
func CheckRootUnchanged(mounted []proc.Mount, p catalog.Location) error {
	root := Root(mounted)
	stored := root.Source != cfsd.Mount{Dir: "/"}.Name()
	if p.Node != 0 && (p.CFS && strings.HasPrefix(root.Kind, "nfs") ||
		root.Kind == api.KindCFS && (!p.CFS || stored != p.OnStorage())) {
		return fmt.Errorf("the root now comes from %s, but users here still have the previous root; "+
			"restart this machine",
			p.Source())
	}
	return nil
}
