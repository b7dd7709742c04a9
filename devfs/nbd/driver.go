package nbd

import (
	"errors"
	"fmt"
	"math/bits"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	deadTime  = 2 * time.Minute
	againTime = 5 * time.Second
	readAhead = 2048 // KiB; with the kernel's 128 the link is idle most of the time

	major = 43

	cmdConnect, cmdDisconnect, cmdReconfigure = 1, 2, 3

	attrIndex, attrSize, attrBlockSize, attrTimeout            = 1, 2, 3, 4
	attrServerFlags, attrClientFlags, attrSockets, attrDeadFor = 5, 6, 7, 8
	sockItem, sockFD                                           = 1, 1

	hasFlags, readOnly, sendFlush, sendFUA, sendTrim = 1, 2, 4, 8, 32
	disconnectOnClose                                = 2
)

// ErrNotConnected says that a device is not, or not any more.
var ErrNotConnected = errors.New("the device is not connected")

// Driver is that of this kernel.
type Driver struct {
	family genetlink.Family
	shift  int // bits of a minor number that are for partitions
}

// Open finds it. It fails where the module is not loaded, and outside of the first network namespace.
func Open() (*Driver, error) {
	b, err := os.ReadFile("/sys/module/nbd/parameters/max_part")
	if err != nil {
		return nil, fmt.Errorf("nbd: %w", err)
	}
	partitions, _ := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 32) // the kernel has written it
	c, err := genetlink.Dial(nil)
	if err != nil {
		return nil, fmt.Errorf("nbd: %w", err)
	}
	defer func() { _ = c.Close() }()
	family, err := c.GetFamily("nbd")
	if err != nil {
		return nil, fmt.Errorf("nbd: %w", err)
	}
	return &Driver{family, bits.Len64(partitions)}, nil
}

// Number is that of the device with an index, also before it exists; false if there can be none.
func (d *Driver) Number(index uint32) (uint64, bool) {
	return unix.Mkdev(major, index<<d.shift), index < 1<<(20-d.shift)
}

// Path is where the kernel puts it.
func Path(index uint32) string { return fmt.Sprint("/dev/nbd", index) }

// Geometry is what a device looks like.
type Geometry struct {
	Size      uint64 // bytes, as is the next
	BlockSize uint32
	ReadOnly  bool
}

// Connect makes a device that asks on a socket. It fails with EBUSY while the one before is in use.
func (d *Driver) Connect(index uint32, g Geometry, socket *os.File) error {
	flags := uint64(hasFlags | sendFlush | sendFUA | sendTrim)
	if g.ReadOnly {
		flags |= readOnly
	}
	err := d.send(cmdConnect, index, func(e *netlink.AttributeEncoder) {
		e.Uint64(attrSize, g.Size)
		e.Uint64(attrBlockSize, uint64(g.BlockSize))
		e.Uint64(attrServerFlags, flags)
		e.Uint64(attrTimeout, 0)
		e.Uint64(attrDeadFor, uint64(deadTime/time.Second))
		addSocket(e, socket)
	})
	if err == nil {
		// Without a time-out, the timer of a request only has it sent again if its socket was replaced
		// (nbd_xmit_timeout in drivers/block/nbd.c).
		tune(index, "io_timeout", againTime.Milliseconds())
		tune(index, "read_ahead_kb", readAhead)
	}
	return err
}

// tune sets an attribute of its queue, without which it is slower.
func tune(index uint32, attribute string, value int64) {
	_ = os.WriteFile(fmt.Sprintf("/sys/block/nbd%d/queue/%s", index, attribute), fmt.Append(nil, value), 0)
}

// Replace gives a device a socket for one that has ended. If it has not noticed that yet, it closes the new one.
func (d *Driver) Replace(index uint32, socket *os.File) error {
	return d.reconfigure(index, func(e *netlink.AttributeEncoder) { addSocket(e, socket) })
}

// EndOnClose says whether a device is disconnected when its last user closes it.
func (d *Driver) EndOnClose(index uint32, on bool) error {
	flags := uint64(0)
	if on {
		flags = disconnectOnClose
	}
	return d.reconfigure(index, func(e *netlink.AttributeEncoder) { e.Uint64(attrClientFlags, flags) })
}

// Disconnect has all fail that is asked of a device.
func (d *Driver) Disconnect(index uint32) error {
	return d.send(cmdDisconnect, index, func(*netlink.AttributeEncoder) {})
}

func (d *Driver) reconfigure(index uint32, more func(*netlink.AttributeEncoder)) error {
	if _, err := os.Stat(fmt.Sprintf("/sys/block/nbd%d/pid", index)); err != nil { // the kernel would complain aloud
		return ErrNotConnected
	}
	err := d.send(cmdReconfigure, index, more)
	if errors.Is(err, unix.EINVAL) {
		return ErrNotConnected
	}
	return err
}

func addSocket(e *netlink.AttributeEncoder, socket *os.File) {
	e.Nested(attrSockets, func(e *netlink.AttributeEncoder) error {
		e.Nested(sockItem, func(e *netlink.AttributeEncoder) error {
			e.Uint32(sockFD, uint32(socket.Fd()))
			return nil
		})
		return nil
	})
}

// send has a socket of its own for each command: some are answered twice.
func (d *Driver) send(command uint8, index uint32, more func(*netlink.AttributeEncoder)) error {
	e := netlink.NewAttributeEncoder()
	e.Uint32(attrIndex, index)
	more(e)
	data, err := e.Encode()
	if err != nil {
		return err
	}
	c, err := genetlink.Dial(nil)
	if err == nil {
		defer func() { _ = c.Close() }()
		_, err = c.Execute(genetlink.Message{Header: genetlink.Header{Command: command, Version: d.family.Version},
			Data: data}, d.family.ID, netlink.Request|netlink.Acknowledge)
	}
	if err != nil {
		return fmt.Errorf("configure nbd%d: %w", index, err)
	}
	return nil
}
