// Package whole reads files with a size limit and replaces files atomically. A reader sees either the old or the new
// file, even after a power failure, and a successful write is durable. A write interrupted by an error or a crash
// leaves the old file in place. A crash may also leave a .tmp-* file beside it, which can be ignored.
package whole

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Write puts a file with this content at path.
func Write(path string, mode fs.FileMode, b []byte) error {
	err := Create(path, mode, func(f *os.File) error {
		_, err := f.Write(b)
		return err
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// Create puts a file at path that write fills. Errors name path instead of the temporary file.
func Create(path string, mode fs.FileMode, write func(*os.File) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".tmp-*")
	if failure, ok := errors.AsType[*fs.PathError](err); ok {
		return &fs.PathError{Op: "create", Path: path, Err: failure.Err}
	} else if err != nil {
		return err
	}
	if err = write(f); err == nil {
		err = errors.Join(f.Chmod(mode), f.Sync())
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
		if failure, ok := errors.AsType[*fs.PathError](err); ok && failure.Path == f.Name() {
			failure.Path = path
		}
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// SyncDir makes the names in a directory last. Some file systems cannot, and need not be told: fsync(2) gives EINVAL.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer func() { _ = d.Close() }()
	if err := d.Sync(); !errors.Is(err, unix.EINVAL) {
		return err
	}
	return nil
}
