package dlm

import (
	"context"
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// The devices of fs/dlm/user.c, and where libdlm looks for them. The rules by which udev links them are in the package
// of dlm_controld.
const (
	controlDevice = "dlm-control"
	spacePrefix   = "dlm_"
	linkDir       = "/dev/misc/"
)

// link may come before its device: libdlm sleeps for a second if it does not find that at once.
func link(device string) error {
	if err := os.MkdirAll(linkDir, 0o755); err != nil {
		return err
	}
	return but(os.Symlink("../"+device, linkDir+device), fs.ErrExist)
}

// welcome lets programs make lockspaces. All may ask for the version; the kernel wants CAP_SYS_ADMIN for the rest.
func welcome() error {
	if err := os.Chmod("/dev/"+controlDevice, 0o666); err != nil {
		return err
	}
	return link(controlDevice)
}

// Leave takes the node out of all lockspaces, on a machine that ends. Its programs have ended, and nothing is mounted
// that needs a lockspace or is on one of the Volumes.
func (m *Manager) Leave(ctx context.Context) error {
	n, _ := m.look()
	if err := deactivate(ctx, n); err != nil {
		return err
	}
	for name := range n.Spaces {
		done := make(chan error, 1)
		go func() { done <- abandon(name) }() // nothing interrupts the kernel's wait
		select {
		case err := <-done:
			if err != nil {
				return fmt.Errorf("leave the lockspace %s: %w", name, err)
			}
		case <-ctx.Done():
		}
	}
	return m.idle(ctx)
}

// removal is a struct dlm_write_request of include/uapi/linux/dlm_device.h with its dlm_lspace_params.
type removal struct {
	Version       [3]uint32
	Command, Is64 uint8
	_             uint16
	Flags, Minor  uint32
	_             [96]byte // the rest of the union
}

// abandon ends a lockspace if it is one of programs, which outlives them with their persistent locks. The kernel
// counts how often it was made.
func abandon(name string) error {
	const version, removeLockspace, force = 6, 5, 2
	for {
		var st unix.Stat_t
		if err := unix.Stat("/dev/"+spacePrefix+name, &st); err != nil {
			return but(err, fs.ErrNotExist)
		}
		b, _ := binary.Append(nil, binary.NativeEndian, removal{Version: [3]uint32{version}, // the size is fixed
			Command: removeLockspace, Is64: 1, Flags: force, Minor: unix.Minor(st.Rdev)})
		if err := writeOnce("/dev/"+controlDevice, b); err != nil {
			return err
		}
	}
}

// writeOnce is for a device that answers a request with 0, which os.File takes for an error.
func writeOnce(path string, b []byte) error {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	defer func() { _ = unix.Close(fd) }()
	_, err = unix.Write(fd, b)
	return err
}
