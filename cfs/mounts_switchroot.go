package cfs

import (
	"debug/elf"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/proc"
)

// usable says why people could not live in the root that is mounted at dir.
func usable(dir string) error {
	const shell = "/bin/sh"
	root, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(root) }()
	fd, err := openIn(root, shell, unix.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("it has no %s: is it the root of a Linux distribution?", shell)
	}
	if err != nil {
		return fmt.Errorf("open its %s: %w", shell, err)
	}
	f := os.NewFile(uintptr(fd), shell)
	defer func() { _ = f.Close() }()
	program, err := elf.NewFile(f)
	if err != nil {
		return fmt.Errorf("its %s is no program: %w", shell, err)
	}
	if want := machines()[runtime.GOARCH]; want != program.Machine {
		return fmt.Errorf("its programs are for %v, and this machine is %v", program.Machine, want)
	}
	return nil
}

// writable says why people could not write to the root that is mounted at dir.
func writable(dir string) error {
	var st unix.Statfs_t
	switch err := unix.Statfs(dir, &st); {
	case err != nil:
		return err
	case st.Flags&unix.ST_RDONLY != 0:
		return errors.New("the root of all nodes is read-only: see `dmesg` for errors of its disk")
	case st.Blocks > 0 && st.Bavail == 0, st.Files > 0 && st.Ffree == 0:
		return errors.New("the root of all nodes is full: remove files, `du -x /` finds them")
	}
	return nil
}

func machines() map[string]elf.Machine {
	return map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}
}

// machineDirs is the mounts that belong to the machine, in whatever root.
func machineDirs() []string { return []string{"/proc", "/sys", "/dev", "/run", "/cluster"} }

// become makes the root that is mounted at dir that of this mount namespace, and takes along what belongs to the
// machine. Who enters the namespace later has it, and so do the children of the calling thread; processes that are in
// it keep the old one.
//
// It is done as by switch_root(8), for pivot_root(2) refuses the root that the kernel itself mounted.
func become(dir string) error {
	// Nothing can be moved out of a shared mount, as they are once a process has come from another node.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("stop the sharing of mounts: %w", err)
	}
	var moved []string
	for _, d := range machineDirs() {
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

// changedOver says so if users of this machine have a root of another kind than its server gives now.
func changedOver(mounted []proc.Mount, p Place) error {
	root := rootMount(mounted)
	stored := root.Source != cfsd.Mount{Dir: "/"}.Name()
	if p.Node != 0 && (p.CFS && strings.HasPrefix(root.Kind, "nfs") ||
		root.Kind == api.KindCFS && (!p.CFS || stored != p.stored())) {
		return fmt.Errorf("the root comes from %s now, and users here still have the former: restart this machine",
			p.source())
	}
	return nil
}
