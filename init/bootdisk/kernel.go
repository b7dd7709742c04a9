package bootdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/whole"
)

// staging is where modules are copied before they get their name.
func (u *update) staging() string { return modules(u.Root, ".ssi-new") }

// bootFiles are the prefixes of a kernel package's files in /boot. The image comes last, because menus list images.
func bootFiles() []string { return []string{"config-", "System.map-", "vmlinuz-"} }

// provide gives the disk a current copy of a kernel and its initramfs. A new copy that fails is removed.
func (u *update) provide(ctx context.Context, release string, shared bool) error {
	sum, copied := u.Copies[release]
	own, err := os.Stat(image(u.Root, release))
	fresh := err != nil
	if shared && !copied && !fresh { // the disk's own package may have modules that only this machine needs
		theirs, err := os.Stat(image(u.Shared, release))
		if err != nil {
			return err
		}
		shared = theirs.ModTime().Unix() > own.ModTime().Unix()
	}
	var source contents
	if shared {
		if source, err = inspect(u.Shared, release); err != nil {
			return fmt.Errorf("it is incomplete in the shared root: %w", err)
		}
	}
	outdated := shared && (fresh || source.sum != sum)
	if !outdated && u.Stale != release {
		return nil
	}
	if err := u.makeRoom(ctx, release, source.size); err != nil {
		return err
	}
	if u.Stale, u.OldMenu, u.changed = release, true, true; fresh {
		u.Copies[release] = ""
	}
	if err = u.save(); err == nil && outdated {
		err = u.copyKernel(ctx, release, source)
	}
	if err == nil {
		err = u.runHooks(ctx, "postinst", release)
	}
	if err == nil {
		err = syncFS(filepath.Join(u.Root, "boot")) // for the boot loader; see replaceMenu
	}
	if err == nil && outdated && u.tried() != "" {
		err = u.forgetTrial(ctx)
	}
	if err != nil && fresh {
		return errors.Join(err, u.remove(ctx, release))
	} else if err != nil {
		return err
	}
	if u.Stale = ""; outdated && (fresh || copied) {
		u.Copies[release] = source.sum
	}
	return u.save()
}

// copyKernel copies a kernel's modules and its files in /boot.
func (u *update) copyKernel(ctx context.Context, release string, source contents) error {
	defer func() { _ = os.RemoveAll(u.staging()) }() // or by the next run
	if err := copyTree(ctx, modules(u.Shared, release), u.staging()); err != nil {
		return err
	}
	if now, err := inspect(u.Shared, release); err != nil || now != source {
		return errors.Join(errors.New("it changed in the shared root during the copy"), err)
	}
	if err := syncFS(u.staging()); err != nil {
		return err
	}
	to, flags := modules(u.Root, release), uint(0)
	if exists(to) {
		flags = unix.RENAME_EXCHANGE
	}
	if err := unix.Renameat2(unix.AT_FDCWD, u.staging(), unix.AT_FDCWD, to, flags); err != nil {
		return &os.LinkError{Op: "rename", Old: u.staging(), New: to, Err: err}
	}
	if err := whole.SyncDir(filepath.Dir(to)); err != nil {
		return err
	}
	for _, prefix := range bootFiles() {
		name := filepath.Join("boot", prefix+release)
		if from := filepath.Join(u.Shared, name); exists(from) || prefix == "vmlinuz-" {
			if err := replaceFile(from, filepath.Join(u.Root, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// remove deletes a copy, which the menu must not offer.
func (u *update) remove(ctx context.Context, release string) error {
	u.Copies[release], u.OldMenu = "", true
	unsaved := u.save() // on a full disk, this removal makes the room
	for _, prefix := range slices.Backward(append([]string{"initrd.img-"}, bootFiles()...)) {
		path := filepath.Join(u.Root, "boot", prefix+release)
		if err := errors.Join(os.RemoveAll(path), os.RemoveAll(path+".new")); err != nil {
			return errors.Join(unsaved, err)
		}
	}
	if err := errors.Join(os.RemoveAll(modules(u.Root, release)), u.runHooks(ctx, "postrm", release)); err != nil {
		return fmt.Errorf("remove kernel %s: %w", release, err)
	}
	delete(u.Copies, release)
	return u.save()
}

// runHooks runs the hooks of a kernel package, as linux-run-hooks(1) does. It omits that of GRUB, which takes a PID
// namespace for a container, and rewrites the menu in place.
func (u *update) runHooks(ctx context.Context, stage, release string) error {
	hooks := map[string]string{}
	var names []string
	valid := regexp.MustCompile(`^[A-Za-z0-9_-]+$`) // run-parts(8)
	for _, dir := range []string{"/usr/share/kernel/", "/etc/kernel/"} {
		dir += stage + ".d"
		entries, err := os.ReadDir(filepath.Join(u.Root, dir))
		if err != nil && !os.IsNotExist(err) {
			return err
		}
		for _, e := range entries {
			if valid.MatchString(e.Name()) && e.Name() != "zz-update-grub" {
				hooks[e.Name()], names = filepath.Join(dir, e.Name()), append(names, e.Name())
			}
		}
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if info, err := os.Stat(filepath.Join(u.Root, hooks[name])); err == nil && info.Mode()&0o111 != 0 {
			if err := u.run(ctx, hooks[name], release, image("/", release)); err != nil {
				return err
			}
		}
	}
	return nil
}

// makeRoom checks that a kernel and its initramfs fit. If not, it gives up all copies but the running kernel.
func (u *update) makeRoom(ctx context.Context, release string, moduleBytes int64) error {
	need := map[string]int64{"lib/modules": moduleBytes + spare,
		"boot": size(filepath.Join(u.Root, "boot/initrd.img-"+u.Running)) * 11 / 10}
	for _, prefix := range bootFiles() {
		need["boot"] += size(filepath.Join(u.Shared, "boot", prefix+release))
	}
	full := u.checkSpace(need)
	if full == nil || exists(image(u.Root, release)) || !exists(image(u.Root, u.Running)) {
		return full
	}
	for copied := range u.Copies {
		if copied != u.Running && copied != u.Pinned {
			if err := u.settle(ctx, choice{next: u.Running}); err != nil {
				return errors.Join(full, err)
			}
			return u.checkSpace(need)
		}
	}
	return full
}
