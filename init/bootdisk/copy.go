package bootdisk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/whole"
)

const (
	// spare is the number of bytes that must stay free for building an initramfs, and for the node's state.
	spare       = 256 << 20
	firmwareDir = "lib/firmware"
)

// copyFirmware copies the firmware and the Loaders that the disk lacks, or has in an older version. New firmware
// makes the initramfs of next stale.
func (u *update) copyFirmware(ctx context.Context, next string) error {
	var names []string
	var bytes int64
	for _, top := range append([]string{firmwareDir}, u.Loaders...) {
		if _, err := os.Lstat(filepath.Join(u.Shared, top)); os.IsNotExist(err) {
			continue
		}
		if err := walk(filepath.Join(u.Shared, top), func(name string, info fs.FileInfo) error {
			name = filepath.Join(top, name)
			if filepath.Ext(name) != ".dpkg-new" && u.lacks(name, info) {
				if names, bytes = append(names, name), bytes+info.Size(); top == firmwareDir {
					u.Stale = next
				}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}
	if err := u.checkSpace(map[string]int64{"lib": bytes + spare}); err != nil {
		return fmt.Errorf("copy the firmware: %w", err)
	}
	u.changed = true
	err := u.save()
	for _, name := range names {
		if err = errors.Join(err, ctx.Err()); err != nil {
			break
		}
		from, to := filepath.Join(u.Shared, name), filepath.Join(u.Root, name)
		if err = os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			break
		}
		if target, notLink := os.Readlink(from); notLink != nil {
			err = replaceFile(from, to)
		} else {
			_ = os.Remove(to) // Symlink reports what is in the way
			err = os.Symlink(target, to)
		}
	}
	return err
}

// lacks reports whether a file or link of the shared root is missing or older on the disk.
func (u *update) lacks(name string, theirs fs.FileInfo) bool {
	if !theirs.Mode().IsRegular() && theirs.Mode().Type() != fs.ModeSymlink {
		return false
	}
	own, err := os.Lstat(filepath.Join(u.Root, name))
	if err != nil {
		return true
	}
	if target, err := os.Readlink(filepath.Join(u.Shared, name)); err == nil {
		if ours, _ := os.Readlink(filepath.Join(u.Root, name)); ours == target {
			return false
		}
	}
	return !own.IsDir() && theirs.ModTime().Unix() > own.ModTime().Unix()
}

// copyTree copies a directory to a new one, with modes and modification times. It does not sync.
func copyTree(ctx context.Context, from, to string) error {
	return walk(from, func(name string, info fs.FileInfo) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		from, to := filepath.Join(from, name), filepath.Join(to, name)
		switch info.Mode().Type() {
		case fs.ModeDir:
			return os.MkdirAll(to, info.Mode().Perm())
		case fs.ModeSymlink:
			target, err := os.Readlink(from)
			if err != nil {
				return err
			}
			return os.Symlink(target, to)
		case 0:
			f, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, info.Mode().Perm())
			if err != nil {
				return err
			}
			return errors.Join(fill(f, from, info), f.Close())
		}
		return nil
	})
}

// replaceFile copies a file atomically and durably.
func replaceFile(from, to string) error {
	info, err := os.Stat(from)
	if err != nil {
		return err
	}
	return whole.Create(to, info.Mode().Perm(), func(f *os.File) error { return fill(f, from, info) })
}

// fill gives f the content and the modification time of a file.
func fill(f *os.File, from string, info fs.FileInfo) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()
	if _, err := io.Copy(f, source); err != nil {
		return err
	}
	return os.Chtimes(f.Name(), time.Time{}, info.ModTime())
}

func syncFS(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd()))), f.Close())
}

// size returns the size of a file, or 0 if it is missing.
func size(path string) int64 {
	if info, err := os.Stat(path); err == nil {
		return info.Size()
	}
	return 0
}

// checkSpace fails unless directories of the disk, which may share a file system, have room for so many bytes.
func (u *update) checkSpace(need map[string]int64) error {
	free, total := u.free, map[uint64]int64{}
	if free == nil {
		free = freeSpace
	}
	for _, dir := range slices.Sorted(maps.Keys(need)) {
		device, bytes, err := free(filepath.Join(u.Root, dir))
		if err != nil {
			return err
		}
		if total[device] += need[dir]; bytes < total[device] {
			return fmt.Errorf("/%s of the boot disk has %d MiB free, and needs %d", dir,
				bytes>>20, total[device]>>20+1)
		}
	}
	return nil
}

func freeSpace(dir string) (device uint64, bytes int64, err error) {
	var st unix.Stat_t
	var sfs unix.Statfs_t
	if err := errors.Join(unix.Stat(dir, &st), unix.Statfs(dir, &sfs)); err != nil {
		return 0, 0, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	return st.Dev, int64(sfs.Bavail) * sfs.Bsize, nil
}
