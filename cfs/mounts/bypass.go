package mounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// subvolume returns the Btrfs subvolume that mount options name, or "". All subvolumes have one device.
func subvolume(options []string) string {
	for _, option := range options {
		if name, ok := strings.CutPrefix(option, "subvol="); ok {
			return strings.TrimSuffix(name, "/")
		}
	}
	return ""
}

// directMount describes the mount that m has replaced.
func directMount(m cfsd.Mount) proc.Mount {
	if m.Disk == "/" {
		table, _ := os.ReadFile("/proc/self/mountinfo") // without it, no mount matches
		return Root(proc.Mounts(string(table)))
	}
	options := strings.Split(m.Options, ",")
	return proc.Mount{Dev: m.Dev, Dir: m.Dir, Root: subvolume(options), Options: options}
}

// sameVolume reports whether two mounts show parts of the same disk and subvolume.
func sameVolume(a, b proc.Mount) bool {
	return a.Dev == b.Dev && subvolume(a.Options) == subvolume(b.Options)
}

// bypassing returns the other mounts through which users reach the files of a disk without CFS, such as bind mounts
// that were made before it was shared. It omits those at or below the directories in exempt.
func bypassing(mounted []proc.Mount, disk proc.Mount, exempt []string) (all []proc.Mount) {
	for _, m := range mounted {
		if m.Dev == disk.Dev && m.Dir != disk.Dir && AtOrAbove(m.Root)(strings.TrimSuffix(disk.Root, "/")) &&
			Top(mounted, m.Dir).ID == m.ID && !isPerNodeDir(m.Dir) && !slices.ContainsFunc(exempt, AtOrAbove(m.Dir)) {
			all = append(all, m)
		}
	}
	return all
}

// exempt returns BareDirs, also with symbolic links resolved.
func (mt *Mounter) exempt() []string {
	own := BareDirs(mt.StateDir)
	for _, dir := range own {
		if resolved, err := filepath.EvalSymlinks(dir); err == nil {
			own = append(own, resolved)
		}
	}
	return own
}

// binds returns the bypassing mounts that a bind mount of CFS can replace.
func (mt *Mounter) binds(mounted []proc.Mount, disk proc.Mount) []proc.Mount {
	return slices.DeleteFunc(bypassing(mounted, disk, mt.exempt()),
		func(m proc.Mount) bool { return !sameVolume(m, disk) || strings.HasSuffix(m.Root, "//deleted") })
}

// ReplaceBinds replaces the bind mounts of the disk that m serves with bind mounts of m.
func (mt *Mounter) ReplaceBinds(ctx context.Context, m cfsd.Mount) (failed error) {
	disk := directMount(m)
	mounted, err := mt.Users.Mounts(ctx)
	if err != nil {
		return err
	}
	for _, bind := range mt.binds(mounted, disk) {
		source := "./" + strings.TrimPrefix(bind.Root, disk.Root)
		if err := mt.replaceBind(ctx, m, source, bind); err != nil {
			failed = errors.Join(failed, fmt.Errorf("move the bind mount %s to CFS: %w", bind.Dir, err))
		}
	}
	return failed
}

// replaceBind atomically replaces a mount of the users with the file or directory of m at the path source.
func (mt *Mounter) replaceBind(ctx context.Context, m cfsd.Mount, source string, old proc.Mount) error {
	mounted, err := mt.Users.Mounts(ctx) // the replacement of an outer mount has cloned this one
	if err != nil {
		return err
	}
	dir, bind := old.Dir, Top(mounted, old.Dir)
	if bind.Dev != old.Dev || bind.Root != old.Root { // it was unmounted meanwhile
		return nil
	}
	if err := mt.checkIdle(ctx, mounted, dir); err != nil {
		return err
	}
	tree, err := cloneSubtree(m, source)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(tree) }()
	attr := mountAttr(bind.Options, moveBeneath)
	if !bind.Writable() {
		attr.Attr_set |= unix.MOUNT_ATTR_RDONLY
	}
	placed := slices.ContainsFunc(mounted, func(o proc.Mount) bool { // by an earlier attempt
		return o.ID == bind.Parent && o.Dir == dir && o.Kind == api.KindCFS && o.Source == m.Name()
	})
	return mt.Users.Do(ctx, func() error {
		if !placed {
			if err := attach(tree, dir, attr, moveBeneath); err != nil {
				return err
			}
		}
		return removeTop(ctx, mounted, bind)
	})
}

// cloneSubtree returns the descriptor of a detached mount of a path within m.
func cloneSubtree(m cfsd.Mount, path string) (tree int, err error) {
	err = sys.OnThread(func() error { // a new thread is in the cfs daemon's mount namespace
		root, err := unix.Open(m.Path(), unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(root) }()
		fd, err := unix.Openat2(root, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV})
		if err != nil {
			return fmt.Errorf("open %s: %w", path, err)
		}
		defer func() { _ = unix.Close(fd) }()
		tree, err = unix.OpenTree(fd, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
		return err
	})
	return tree, err
}
