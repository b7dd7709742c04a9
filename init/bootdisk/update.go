package bootdisk

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/whole"
)

// Disk is the boot disk of a machine that has become a node.
type Disk struct {
	Root     string // of the installation on the disk
	Shared   string // the shared root
	StateDir string
	Running  string // the release of the running kernel
	Pinned   string // a release that must not be removed; may be ""
	// Loaders are files that are copied, like firmware, if the shared root has newer ones.
	Loaders []string
	// Run runs a program of the installation on the disk. The program must inherit lock.
	Run func(ctx context.Context, lock *os.File, program string, args ...string) error

	free func(dir string) (device uint64, bytes int64, err error) // replaces statfs(2) in tests
}

// update is one run of Disk.Update.
type update struct {
	Disk
	Record
	lock    *os.File
	saved   []byte
	changed bool
}

// Update makes the disk start the newest kernel. With retry, it forgets that the kernel has failed. It reports whether
// a file or the choice of kernels has changed. After an error the disk still starts a kernel that it had before.
func (d Disk) Update(ctx context.Context, retry bool) (changed bool, err error) {
	u := &update{Disk: d}
	if u.lock, err = os.OpenFile(filepath.Join(d.StateDir, "kernels.lock"), os.O_CREATE|os.O_RDWR, 0o600); err != nil {
		return false, err
	}
	defer func() { _ = u.lock.Close() }()
	if err := unix.Flock(int(u.lock.Fd()), unix.LOCK_EX); err != nil {
		return false, fmt.Errorf("lock %s: %w", u.lock.Name(), err)
	}
	if u.Record, err = Read(d.StateDir); err != nil {
		return false, err
	}
	u.saved, _ = json.Marshal(u.Record) // plain data
	if u.Good != d.Running {
		u.Good, u.Former = d.Running, u.Good
	}
	if err := u.save(); err != nil {
		return false, err
	}
	if tried := u.tried(); tried == d.Running || retry && tried != "" {
		if err := u.forgetTrial(ctx); err != nil {
			return false, err
		}
	}
	err = u.reconcile(ctx)
	return u.changed, err
}

func (u *update) reconcile(ctx context.Context) error {
	if err := u.cleanUp(ctx); err != nil {
		return err
	}
	disk, err := installed(u.Root)
	if err != nil {
		return err
	}
	shared, err := installed(u.Shared)
	if err != nil {
		return fmt.Errorf("read the shared root: %w", err)
	}
	next := u.wanted(disk, shared)
	if next == "" {
		return nil
	}
	failed := u.copyFirmware(ctx, next)
	if failed == nil {
		failed = u.provide(ctx, next, slices.Contains(shared, next))
	}
	if disk, err = installed(u.Root); err != nil {
		return errors.Join(failed, err)
	}
	if failed != nil {
		failed = fmt.Errorf("kernel %s: %w", next, failed)
		if sum, copied := u.Copies[next]; !slices.Contains(disk, next) || copied && sum == "" {
			next = u.Next // the earlier choice stands
		}
		if !slices.Contains(disk, next) {
			next = u.Running
		}
	}
	return errors.Join(failed, u.settle(ctx, u.choose(next, disk)))
}

// settle writes the menu, and then removes the copies that it no longer offers.
func (u *update) settle(ctx context.Context, c choice) error {
	if err := u.writeMenu(ctx, c); err != nil {
		return fmt.Errorf("boot menu: %w", err)
	}
	next, fallback, failed := c.next, c.fallback, ""
	if c.trial && u.tried() == c.next {
		next, fallback, failed = c.fallback, "", c.next
	}
	u.changed = u.changed || fallback != u.Fallback || next != u.Next && (u.Next != "" || next != u.Running)
	u.Next, u.Fallback, u.Failed = next, fallback, failed
	for _, release := range slices.Sorted(maps.Keys(u.Copies)) {
		if !slices.Contains([]string{c.next, c.fallback, u.Running, u.Pinned}, release) {
			if err := u.remove(ctx, release); err != nil {
				return err
			}
		}
	}
	if u.OldMenu {
		if err := u.writeMenu(ctx, c); err != nil {
			return fmt.Errorf("boot menu: %w", err)
		}
	}
	return u.save()
}

// cleanUp removes what an interrupted run has left.
func (u *update) cleanUp(ctx context.Context) error {
	left, _ := filepath.Glob(filepath.Join(u.Root, "boot/.tmp-*")) // the pattern is valid
	for _, path := range append(left, u.staging()) {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	for release, sum := range u.Copies {
		if sum == "" && release != u.Running {
			if err := u.remove(ctx, release); err != nil {
				return err
			}
		}
	}
	return nil
}

// save writes the record if it has changed.
func (u *update) save() error {
	b, _ := json.Marshal(u.Record) // plain data
	if bytes.Equal(b, u.saved) {
		return nil
	}
	if err := whole.Write(filepath.Join(u.StateDir, recordFile), 0o600, b); err != nil {
		return err
	}
	u.saved = b
	return nil
}

func (u *update) run(ctx context.Context, program string, args ...string) error {
	return u.Run(ctx, u.lock, program, args...)
}
