package cfstest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	loopControl = "/dev/loop-control"
	loopTries   = 100 // others take free loop devices, too

	// EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH of linux/ext4.h; xfs has the same numbers.
	iocShutdown = 0x8004587d
	noLogFlush  = 2
)

// disk is a mounted local file system.
type disk struct {
	dir, kind string
	device    string // "" for tmpfs
}

// newDisk makes an empty file system at dir.
func newDisk(dir string, o Options) (*disk, error) {
	d := &disk{dir: dir, kind: o.FS}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	if o.FS == "tmpfs" {
		options := strings.Join(append([]string{fmt.Sprint("mode=755,size=", o.Size)}, o.Format...), ",")
		return d, os.NewSyscallError("mount tmpfs", unix.Mount("tmpfs", dir, "tmpfs", 0, options))
	}
	image, err := os.Create(dir + ".img")
	if err != nil {
		return nil, err
	}
	defer image.Close()
	if err := image.Truncate(o.Size); err != nil {
		return nil, err
	}
	args := []string{"-q"}
	if o.FS == "ext4" { // as on a large disk; and the image is zeros already
		args = append(args, "-b", "4096", "-I", "256", "-E", "lazy_journal_init=1,nodiscard")
	}
	mkfs := exec.Command("mkfs."+o.FS, append(append(args, o.Format...), image.Name())...)
	if out, err := mkfs.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%v: %w: %s", mkfs, err, out)
	}
	if d.device, err = attach(image); err != nil {
		return nil, fmt.Errorf("loop device for %s: %w", image.Name(), err)
	}
	if err := d.mount(); err != nil {
		return nil, err
	}
	if o.FS == "ext4" {
		err = os.Remove(dir + "/lost+found")
	}
	return d, errors.Join(err, d.onRoot(unix.Syncfs))
}

// attach gives an image a loop device. That stays open until this process ends, and is then freed by the kernel.
func attach(image *os.File) (device string, err error) {
	control, err := os.Open(loopControl)
	if err != nil {
		return "", err
	}
	defer control.Close()
	config := unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	for range loopTries {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return "", err
		}
		// A node of our own: in a container nobody makes one for a new device.
		number, err := os.ReadFile(fmt.Sprintf("/sys/block/loop%d/dev", n))
		if err != nil {
			return "", err
		}
		var major, minor uint32
		if _, err := fmt.Sscanf(string(number), "%d:%d", &major, &minor); err != nil {
			return "", err
		}
		device = image.Name() + ".loop"
		if err := unix.Mknod(device, unix.S_IFBLK|0o600, int(unix.Mkdev(major, minor))); err != nil {
			return "", err
		}
		fd, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err == nil {
			if err = unix.IoctlLoopConfigure(fd, &config); err == nil {
				return device, nil
			}
			_ = unix.Close(fd)
		}
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.ENXIO) {
			return "", err
		}
		_ = os.Remove(device)
	}
	return "", unix.EBUSY
}

func (d *disk) mount() error {
	options := ""
	if d.kind == "ext4" {
		options = "noinit_itable"
	}
	return os.NewSyscallError("mount "+d.kind, unix.Mount(d.device, d.dir, d.kind, 0, options))
}

func (d *disk) onRoot(f func(fd int) error) error {
	root, err := os.Open(d.dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return f(int(root.Fd()))
}

// shutDown lets nothing more reach the disk, not even the file system's journal.
func (d *disk) shutDown() error {
	err := d.onRoot(func(fd int) error { return unix.IoctlSetPointerInt(fd, iocShutdown, noLogFlush) })
	return os.NewSyscallError("shut down "+d.kind, err)
}

// mountAgain reads the file system from its disk.
func (d *disk) mountAgain() error {
	if err := unix.Unmount(d.dir, unix.MNT_DETACH); err != nil {
		return os.NewSyscallError("umount "+d.kind, err)
	}
	// As long as anything holds the old one, mount(2) would return that.
	err := poll(patience, "nothing of the export is open", func() bool {
		fd, err := unix.Open(d.device, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
		return err == nil && unix.Close(fd) == nil
	})
	if err != nil {
		return err
	}
	return d.mount()
}
