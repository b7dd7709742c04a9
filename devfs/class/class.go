package class

import (
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

// Class is a kind of devices. Nodes tell it each other, and users see it.
type Class string

// The classes that are served.
const (
	Local    Class = "local" // the same on all nodes, so that of the caller's is used
	Disk     Class = "disk"
	Terminal Class = "terminal"
	Clock    Class = "clock"
	Watchdog Class = "watchdog"
	Input    Class = "input"
	Tape     Class = "tape"
	Printer  Class = "printer"
	Stream   Class = "stream" // any other that is read and written
)

// The classes that are refused.
const (
	Mapped  Class = "mapped"
	Memory  Class = "memory"
	Command Class = "command"
	Kernel  Class = "kernel"
)

// Refusal is why a device of the class can be used on its own node only; it is empty if it is served.
func (c Class) Refusal() string {
	switch c {
	case Local, Disk, Terminal, Clock, Watchdog, Input, Tape, Printer, Stream:
		return ""
	case Mapped:
		return "it needs mmap or DMA"
	case Memory:
		return "it exposes its machine's memory or registers"
	case Command:
		return "its ioctls contain pointers into the caller's memory"
	case Kernel:
		return "it acts on the kernel of its caller"
	}
	return "this version of ssi does not know its class"
}

// Same reports whether a character device is of the class Local: null, zero, full, random, urandom, and tty, which is
// the caller's own.
func Same(number uint64) bool {
	major, minor := unix.Major(number), unix.Minor(number)
	return major == 1 && slices.Contains([]uint32{3, 5, 7, 8, 9}, minor) || major == 5 && minor == 0
}

// Of is the class of a character device. subsystem and name are what sysfs calls it, if it knows it. The numbers are
// those of the kernel's Documentation/admin-guide/devices.txt.
func Of(number uint64, subsystem, name string) Class {
	major, minor := unix.Major(number), unix.Minor(number)
	switch {
	case Same(number):
		return Local
	case major == 1 && minor == 11: // kmsg
		return Stream
	case major == 1:
		return Memory
	case major == 5 && minor == 2: // ptmx
		return Kernel
	case major == 4, major == 5, major >= 136 && major <= 143:
		return Terminal
	case major == 10:
		return first(misc[:], name, Kernel)
	}
	return first(subsystems[:], subsystem, Stream)
}

type rule struct {
	pattern string // as of path.Match
	class   Class
}

func first(rules []rule, name string, otherwise Class) Class {
	for _, r := range rules {
		if is, _ := path.Match(r.pattern, name); is { // the patterns are good
			return r.class
		}
	}
	return otherwise
}

// misc is the devices of major 10. Most are doors to the kernel (fuse, tun, loop-control, uhid, userfaultfd), some of
// which take pointers or descriptors by write(2): what is not known is refused.
var misc = [...]rule{
	{"hw_random", Stream}, {"rfkill", Stream}, {"psaux", Stream}, {"tpm*", Stream}, {"watchdog", Watchdog},
	{"kvm", Mapped}, {"vfio", Mapped}, {"vhost-*", Mapped}, {"hpet", Mapped}, {"udmabuf", Mapped},
	{"agpgart", Mapped}, {"sgx_*", Mapped}, {"nvram", Memory}, {"snapshot", Memory},
}

var subsystems = [...]rule{
	{"tty", Terminal}, {"rtc", Clock}, {"watchdog", Watchdog}, {"input", Input}, {"scsi_tape", Tape},
	{"printer", Printer},
	{"drm", Mapped}, {"accel", Mapped}, {"graphics", Mapped}, {"video4linux", Mapped}, {"media", Mapped},
	{"dvb", Mapped}, {"sound", Mapped}, {"vfio*", Mapped}, {"uio", Mapped}, {"dax", Mapped}, {"dma_heap", Mapped},
	{"infiniband*", Mapped}, {"kfd", Mapped}, {"nvidia*", Mapped}, {"hfi1*", Mapped}, {"comedi", Mapped},
	{"msr", Memory}, {"cpuid", Memory}, {"mtd", Memory}, {"vc", Memory}, // CUSE has no offsets
	{"scsi_generic", Command}, {"bsg", Command}, {"nvme*", Command}, {"usb", Command}, {"i2c-dev", Command},
	{"spidev", Command}, {"gpio", Command}, {"ipmi", Command}, {"firewire", Command},
	{"cuse", Kernel}, {"ublk-char", Kernel}, {"macvtap", Kernel}, {"ipvtap", Kernel}, {"ppp", Kernel},
	{"", Mapped}, // drivers from outside of the kernel that sysfs does not know, above all NVIDIA's
}
