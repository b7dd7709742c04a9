package fuse

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// Make makes a new file system that nobody sees and nobody serves yet. mount is to be put somewhere with
// move_mount(2), once, and should be only when it is being served: who looks at it waits. Permissions are checked by
// the kernel, against the modes that the server tells. source and kind are what /proc/mounts shows; attrs are
// MOUNT_ATTR_ flags of fsmount(2). The file system ends, and the server with it, when its last mount is gone and
// mount is closed. It needs CAP_SYS_ADMIN.
func Make(source, kind string, attrs int, ask Terms) (c *Conn, mount *os.File, err error) {
	defer lockNumbers()()
	return create("fuse", source, kind, attrs, ask)
}

// MakeBlock is Make for a fuseblk file system on a block device. Its last unmount waits for the server, unless the
// connection is closed first.
func MakeBlock(device, kind string) (c *Conn, mount *os.File, err error) {
	return create("fuseblk", device, kind, 0, Terms{})
}

func create(driver, source, kind string, attrs int, ask Terms) (c *Conn, mount *os.File, err error) {
	c, err = open("/dev/fuse", ask)
	if err != nil {
		return nil, nil, err
	}
	at, err := superblock(c.fd, driver, source, kind, attrs)
	if err == nil {
		mount = os.NewFile(uintptr(at), "fuse mount")
		err = c.agree(initFS, c.agreeFS)
	}
	if err != nil {
		_, _ = c.Close(), mount.Close()
		return nil, nil, fmt.Errorf("create a FUSE file system: %w", err)
	}
	return c, mount, nil
}

func open(device string, ask Terms) (*Conn, error) {
	fd, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", device, err)
	}
	return Adopt(os.NewFile(uintptr(fd), device), ask)
}

func superblock(fd int, driver, source, kind string, attrs int) (mount int, err error) {
	fs, err := unix.Fsopen(driver, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(fs) }()
	for _, o := range [...][2]string{
		{"source", source}, {"subtype", kind}, {"fd", strconv.Itoa(fd)},
		{"rootmode", strconv.FormatInt(unix.S_IFDIR|0o555, 8)},
		{"user_id", "0"}, {"group_id", "0"},
	} {
		if err := unix.FsconfigSetString(fs, o[0], o[1]); err != nil {
			return 0, fmt.Errorf("%s: %w", o[0], err)
		}
	}
	for _, o := range [...]string{"allow_other", "default_permissions"} {
		if err := unix.FsconfigSetFlag(fs, o); err != nil {
			return 0, fmt.Errorf("%s: %w", o, err)
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return 0, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, attrs)
}
