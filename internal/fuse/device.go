package fuse

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// Device is a character device to be made.
type Device struct {
	Name         string // below /dev; '!' stands for '/'
	Major, Minor uint32 // 0, 0: the kernel gives it a major number of its own
	// Unrestricted is for a device with commands whose numbers do not tell what they read and write: see Again.
	Unrestricted bool
}

// MakeDevice makes a character device (CUSE), which ends with its connection. Its server gets Open, Read, Write,
// Release, Ioctl and Poll, all of node 0, and no offsets. Of ask, MaxWrite counts, also for reads. It needs the
// module cuse and CAP_SYS_ADMIN.
func MakeDevice(d Device, ask Terms) (*Conn, error) {
	c, err := open("/dev/cuse", ask)
	if err != nil {
		return nil, err
	}
	err = c.agree(initDevice, func(_ fields, m message) message {
		t := &c.terms
		t.MaxWrite, t.Flags = max(t.MaxWrite, MinWrite), 0
		flags := uint32(0)
		if d.Unrestricted {
			flags = 1
		}
		m = append(m.u32(0, flags, t.MaxWrite, t.MaxWrite, d.Major, d.Minor), make([]byte, 40)...)
		return append(m, "DEVNAME="+d.Name+"\x00"...)
	})
	if err == nil && c.gone() {
		err = fmt.Errorf("device number %d:%d or the name is in use or invalid: %w", d.Major, d.Minor, unix.EINVAL)
	}
	if err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("create the device %s: %w", d.Name, err)
	}
	return c, nil
}

// gone reports whether the kernel has ended the connection.
func (c *Conn) gone() bool {
	p := []unix.PollFd{{Fd: int32(c.fd)}}
	_, err := unix.Poll(p, 0)
	return err == nil && p[0].Revents&unix.POLLERR != 0
}
