package class

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestOf(t *testing.T) {
	for _, c := range []struct {
		major, minor    uint32
		subsystem, name string
		want            Class
	}{
		{1, 3, "mem", "null", Local}, {1, 1, "mem", "mem", Memory}, {1, 11, "mem", "kmsg", Stream},
		{5, 0, "tty", "tty", Local}, {5, 2, "tty", "ptmx", Kernel}, {137, 4, "", ".", Terminal},
		{188, 0, "tty", "ttyUSB0", Terminal}, {10, 232, "misc", "kvm", Mapped}, {10, 239, "misc", "uhid", Kernel},
		{10, 130, "misc", "watchdog", Watchdog}, {226, 0, "drm", "card0", Mapped}, {195, 0, "", ".", Mapped},
		{21, 0, "scsi_generic", "sg0", Command}, {244, 0, "hidraw", "hidraw0", Stream},
	} {
		if got := Of(unix.Mkdev(c.major, c.minor), c.subsystem, c.name); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
	if Class("of a later version").Refusal() == "" {
		t.Error("a class that is not known is served")
	}
}

// These hold a pointer or a descriptor, or act on the session of who makes them.
func TestIoctlsThatStay(t *testing.T) {
	const sgIO, getMask, sendEffect, loopSetFD = 0x2285, 0x80104592, 0x40304580, 0x4c00
	for _, c := range []Class{Local, Disk, Terminal, Clock, Watchdog, Input, Tape, Printer, Stream, Mapped} {
		for _, command := range []uint32{sgIO, getMask, sendEffect, loopSetFD, unix.BLKPG, unix.TIOCSCTTY,
			unix.TIOCSPGRP, unix.TIOCSTI, unix.TIOCCONS, unix.TIOCSETD, unix.TIOCLINUX, unix.TIOCGPTPEER} {
			if _, travels := c.Ioctl(command); travels {
				t.Errorf("%#x of a %s travels", command, c)
			}
		}
	}
}
