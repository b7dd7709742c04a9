package boot

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	// NewRoot is where the root file system is mounted before PID 1 makes it the
	// root.
	NewRoot = "/root"
	// checkedFile tells that the root file system was checked before it was
	// mounted; initramfs-tools(7) leaves it, too.
	checkedFile = "/run/initramfs/fsck-root"
	// rootTime is how long the device of root= may take to appear.
	rootTime = 2 * time.Minute
)

// rootLimit is rootwait=SECONDS of the kernel command line, without a value for
// ever (admin-guide/kernel-parameters.txt), instead of rootTime.
func rootLimit(c CommandLine) time.Duration {
	v, ok := c.Get("rootwait")
	switch seconds, err := strconv.ParseUint(v, 10, 16); {
	case ok && v == "":
		return 0
	case err != nil || seconds == 0:
		return rootTime
	default:
		return time.Duration(seconds) * time.Second
	}
}

// InMemory reports whether the root is that of an initramfs.
func InMemory() bool { return sys.InMemory("/") }

// rootSpec is the root file system to go on in; "" is the one that is there.
func rootSpec(c CommandLine) string {
	spec, _ := c.Get("root")
	switch {
	case spec == "tmpfs", spec == "none", spec == "ramfs", strings.HasPrefix(spec, "/dev/ram"):
		return ""
	}
	return spec
}

// findRoot waits for the device of root=.
func (b *boot) findRoot(ctx context.Context, say func(string)) (string, error) {
	if delay, err := strconv.ParseUint(first(b.cmdline.Get("rootdelay")), 10, 10); err == nil && delay > 0 {
		say(fmt.Sprintf("rootdelay=%d", delay))
		_ = retry.Pause(ctx, time.Duration(delay)*time.Second)
	}
	device, err := b.device(ctx, rootSpec(b.cmdline), say)
	if err != nil {
		return "", fmt.Errorf("root=%s: %w; check the disk and root= on the kernel command line",
			rootSpec(b.cmdline), err)
	}
	b.root.device = device
	if err := b.probeRoot(); err != nil {
		return "", err
	}
	return device + " " + strings.Join(b.root.kinds, ","), nil
}

// probeRoot finds what types its file system may have.
func (b *boot) probeRoot() (err error) {
	b.root.kinds, err = b.kindOf(b.root.device, first(b.cmdline.Get("rootfstype")))
	return err
}

func first(s string, _ bool) string { return s }

// checkNewRoot checks the root file system before it is mounted.
func (b *boot) checkNewRoot(ctx context.Context, _ func(string)) (string, error) {
	if len(b.root.kinds) != 1 {
		return "not checked: unknown file system type; set rootfstype=", nil
	}
	result, err := b.check(ctx, b.root.device, b.root.kinds[0])
	if err == nil && !strings.Contains(result, "not checked") {
		err = mark(checkedFile)
	}
	return result, b.orReboot(err)
}

func mark(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, nil, 0o644)
}

// orReboot has PID 1 start the machine anew if err asks for it.
func (b *boot) orReboot(err error) error {
	if !errors.Is(err, errReboot) {
		return err
	}
	if rerr := b.reboot(); rerr != nil {
		return fmt.Errorf("%w; reboot failed: %w", err, rerr)
	}
	return fmt.Errorf("%w: %w", errStop, err)
}

// mountRoot mounts the root file system and has PID 1 continue there.
func (b *boot) mountRoot(ctx context.Context, _ func(string)) (string, error) {
	if err := os.MkdirAll(NewRoot, 0o700); err != nil {
		return "", err
	}
	if _, is := mountAt(NewRoot); !is {
		var options []string
		if flags, ok := b.cmdline.Get("rootflags"); ok {
			options = strings.Split(flags, ",")
		}
		flags, data := proc.MountFlags(options)
		if b.cmdline.ReadOnly() {
			flags |= unix.MS_RDONLY
		}
		if len(b.root.kinds) != 1 { // the emergency shell may have repaired it
			if err := b.probeRoot(); err != nil {
				return "", err
			}
		}
		kind, err := b.mountDevice(ctx, b.root.device, NewRoot, b.root.kinds, flags, data)
		if err != nil {
			return "",
				fmt.Errorf("%w; check the disk and root=%s on the kernel command line; rootfstype= sets the type",
					err, rootSpec(b.cmdline))
		}
		b.root.kinds = []string{kind}
	}
	program, err := initOf(NewRoot, b.cmdline)
	if err != nil {
		return "", err
	}
	if err := b.o.PID1.SwitchRoot(program); err != nil {
		return "", fmt.Errorf("continue in %s: %w", b.root.device, err)
	}
	return fmt.Sprintf("%s (%s), continuing with its %s", b.root.device, strings.Join(b.root.kinds, ","),
		program), errStop
}

// initOf is the init program of a root file system: init= of the kernel command
// line, or the first there is, as in init/main.c of the kernel.
func initOf(root string, c CommandLine) (string, error) {
	list := []string{"/sbin/init", "/etc/init", "/bin/init"}
	if name, ok := c.Get("init"); ok && name != "" {
		list = []string{name}
	}
	for _, name := range list {
		if len(name) < 100 && filepath.IsAbs(name) && executable(root, name) {
			return name, nil
		}
	}
	return "", fmt.Errorf("the root file system has no program %s: is root= right?", strings.Join(list, ", "))
}

// executable reports whether name is a program below root, following links as if
// root were /.
func executable(root, name string) bool {
	dir, err := os.Open(root)
	if err != nil {
		return false
	}
	defer func() { _ = dir.Close() }()
	fd, err := unix.Openat2(int(dir.Fd()), name,
		&unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return false
	}
	f := os.NewFile(uintptr(fd), name)
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// rootMount is the mount that / is.
func rootMount() (proc.Mount, error) {
	m, ok := mountAt("/")
	if !ok {
		return m, fmt.Errorf("/proc/self/mountinfo has no entry for /")
	}
	if m.Source == "/dev/root" || !filepath.IsAbs(m.Source) { // the name of what the kernel itself mounted
		if to, err := os.Readlink("/sys/dev/block/" + m.Dev); err == nil {
			m.Source = "/dev/" + filepath.Base(to)
		}
	}
	return m, nil
}

// checkRoot checks the root file system, which is mounted read-only.
func (b *boot) checkRoot(ctx context.Context, _ func(string)) (string, error) {
	m, err := rootMount()
	if err != nil {
		return "", err
	}
	result, err := b.check(ctx, m.Source, m.Kind)
	return result, b.orReboot(err)
}

// skipRootCheck says why the root file system is not checked.
func (b *boot) skipRootCheck() string {
	if InMemory() {
		return "the root is in memory"
	}
	if _, err := os.Stat(checkedFile); err == nil {
		return "checked before it was mounted"
	}
	if m, ok := mountAt("/"); ok && m.Writable() {
		return "it is mounted for writing already"
	}
	for _, m := range b.fstab {
		if m.Dir == "/" && m.Pass == 0 {
			return "disabled in /etc/fstab"
		}
	}
	return ""
}

// remountRoot gives the root the options of its line in fstab(5): for writing,
// unless that says otherwise.
func (b *boot) remountRoot(context.Context, func(string)) (string, error) {
	options := []string{"rw"}
	for _, m := range b.fstab {
		if m.Dir == "/" && m.Type != "swap" {
			options = append(options, m.Options...)
		}
	}
	flags, data := proc.MountFlags(options)
	if err := unix.Mount("", "/", "", flags|unix.MS_REMOUNT, data); err != nil {
		return "", fmt.Errorf("remount / with %s: %w", strings.Join(options, ","), err)
	}
	return strings.Join(options, ","), nil
}
