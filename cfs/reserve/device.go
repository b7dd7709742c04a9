package reserve

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/wire"
)

// Of include/uapi/linux/pr.h.
const (
	iocRegister, iocReserve, iocRelease, iocPreemptAbort = 0x401870c8, 0x401070c9, 0x401070ca, 0x401870cc
	registrantsOnly, ignoreKey                           = 3, 1
)

// StatusConflict is that of SCSI for ErrConflict, which the kernel gives for NVMe, too.
const StatusConflict = 0x18

// maxTries allows for the unit attentions that the commands of other machines leave.
const maxTries = 4

// HelperSuffix makes the path of a socket from that of a loop device. If there is one, it takes the commands in place
// of the kernel, which has none for such a device: a Command as package wire has it, and a byte of status in return.
const HelperSuffix = ".reservations"

const helperTime = 10 * time.Second

// Device is the Disk at a path, which must be a whole one. It needs CAP_SYS_ADMIN.
type Device string

// Do implements Disk.
func (d Device) Do(c Command) error {
	var status int
	for range maxTries {
		var err error
		switch status, err = d.send(c); {
		case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.ENOTTY), errors.Is(err, unix.EINVAL):
			return ErrUnsupported
		case err != nil:
			return err
		case status == StatusConflict:
			return ErrConflict
		case status == 0:
			return nil
		}
	}
	return fmt.Errorf("the disk returned status %#x; it may not support persistent reservations", status)
}

func (d Device) send(c Command) (status int, err error) {
	if info, err := os.Lstat(string(d) + HelperSuffix); err == nil && info.Mode().Type() == os.ModeSocket {
		return d.askHelper(c)
	}
	fd, err := unix.Open(string(d), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("open %s: %w", d, err)
	}
	defer func() { _ = unix.Close(fd) }()
	request, arg := c.ioctl()
	return sys.Ioctl(fd, request, arg)
}

// ioctl is the command for the kernel.
func (c Command) ioctl() (request uintptr, arg []byte) {
	request, keys, rest := iocRegister, []uint64{c.Old, c.Key}, []uint32{0, 0}
	switch c.Op {
	case Register:
	case Replace:
		rest[0] = ignoreKey
	case Reserve:
		request, keys, rest[0] = iocReserve, keys[1:], registrantsOnly
	case Release:
		request, keys, rest[0] = iocRelease, keys[1:], registrantsOnly
	case Preempt: // whose old_key is the caller's own
		request, keys, rest[0] = iocPreemptAbort, []uint64{c.Key, c.Old}, registrantsOnly
	}
	arg, _ = binary.Append(nil, binary.NativeEndian, keys) // the sizes are fixed
	arg, _ = binary.Append(arg, binary.NativeEndian, rest)
	return request, arg
}

func (d Device) askHelper(c Command) (int, error) {
	conn, err := net.DialTimeout("unix", string(d)+HelperSuffix, helperTime)
	if err != nil {
		return 0, err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(helperTime))
	_, _ = conn.Write(wire.Append(nil, c)) // the read tells
	var status [1]byte
	_, err = io.ReadFull(conn, status[:])
	return int(status[0]), err
}
