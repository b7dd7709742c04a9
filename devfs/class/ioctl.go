package class

import "golang.org/x/sys/unix"

// Ioctl is what the argument of one is: the address of so many bytes that the driver reads, and writes. With neither
// it is a number.
type Ioctl struct{ In, Out int }

// MaxIoctl is how many bytes these are at most.
const MaxIoctl = 1 << 14

// Ioctl finds a command that travels.
func (c Class) Ioctl(command uint32) (_ Ioctl, travels bool) {
	switch c {
	case Terminal:
		return ofTerminal(command)
	case Clock:
		return ofClock(command)
	case Watchdog:
		return ofWatchdog(command)
	case Input:
		return ofInput(command)
	case Disk:
		return ofDisk(command)
	case Tape: // MTIOCTOP, MTIOCGET, MTIOCPOS of st(4)
		return declared(command), command == 0x40086d01 || command == 0x80306d02 || command == 0x80086d03
	case Printer: // LPGETSTATUS of lp(4)
		return Ioctl{Out: 4}, command == 0x060b
	}
	return Ioctl{}, false
}

// declared is what the number of a command says: include/uapi/asm-generic/ioctl.h.
func declared(command uint32) Ioctl {
	size := int(command >> 16 & (MaxIoctl - 1))
	return Ioctl{In: size * int(command>>30&1), Out: size * int(command>>31)}
}

// ofTerminal leaves out what has to do with sessions, line disciplines and consoles: ioctl_tty(2).
func ofTerminal(command uint32) (Ioctl, bool) {
	const termios, termio, winsize, serial, counters, rs485 = 36, 18, 8, 72, 80, 32
	const getTermio, setTermio = 0x5405, 0x5406 // TCGETA, TCSETA
	switch command {
	case unix.TCGETS:
		return Ioctl{Out: termios}, true
	case unix.TCSETS, unix.TCSETSW, unix.TCSETSF:
		return Ioctl{In: termios}, true
	case unix.TCGETS2, unix.TCSETS2, unix.TCSETSW2, unix.TCSETSF2, unix.TIOCGEXCL:
		return declared(command), true
	case getTermio:
		return Ioctl{Out: termio}, true
	case setTermio, setTermio + 1, setTermio + 2:
		return Ioctl{In: termio}, true
	case unix.TIOCGWINSZ:
		return Ioctl{Out: winsize}, true
	case unix.TIOCSWINSZ:
		return Ioctl{In: winsize}, true
	case unix.TIOCINQ, unix.TIOCOUTQ, unix.TIOCMGET, unix.TIOCGSOFTCAR, unix.TIOCGETD, unix.TIOCSERGETLSR:
		return Ioctl{Out: 4}, true
	case unix.TIOCMSET, unix.TIOCMBIS, unix.TIOCMBIC, unix.TIOCSSOFTCAR:
		return Ioctl{In: 4}, true
	case unix.TIOCGSERIAL: // the address in it is one of the machine, which no driver follows for a program
		return Ioctl{Out: serial}, true
	case unix.TIOCSSERIAL:
		return Ioctl{In: serial}, true
	case unix.TIOCGICOUNT:
		return Ioctl{Out: counters}, true
	case unix.TIOCGRS485:
		return Ioctl{Out: rs485}, true
	case unix.TIOCSRS485:
		return Ioctl{In: rs485, Out: rs485}, true
	case unix.TCSBRK, unix.TCSBRKP, unix.TIOCSBRK, unix.TIOCCBRK, unix.TCXONC, unix.TCFLSH, unix.TIOCEXCL,
		unix.TIOCNXCL, unix.TIOCMIWAIT:
		return Ioctl{}, true
	}
	return Ioctl{}, false
}

// ofClock: rtc(4).
func ofClock(command uint32) (Ioctl, bool) {
	switch command {
	case unix.RTC_RD_TIME, unix.RTC_SET_TIME, unix.RTC_ALM_READ, unix.RTC_ALM_SET, unix.RTC_WKALM_RD,
		unix.RTC_WKALM_SET, unix.RTC_IRQP_READ, unix.RTC_VL_READ:
		return declared(command), true
	case unix.RTC_AIE_ON, unix.RTC_AIE_OFF, unix.RTC_UIE_ON, unix.RTC_UIE_OFF, unix.RTC_PIE_ON, unix.RTC_PIE_OFF,
		unix.RTC_IRQP_SET:
		return Ioctl{}, true
	}
	return Ioctl{}, false
}

// ofWatchdog: the kernel's Documentation/watchdog/watchdog-api.rst.
func ofWatchdog(command uint32) (Ioctl, bool) {
	switch command {
	case unix.WDIOC_GETSUPPORT, unix.WDIOC_GETSTATUS, unix.WDIOC_GETBOOTSTATUS, unix.WDIOC_GETTIMEOUT,
		unix.WDIOC_SETTIMEOUT, unix.WDIOC_GETPRETIMEOUT, unix.WDIOC_SETPRETIMEOUT, unix.WDIOC_GETTIMELEFT:
		return declared(command), true
	case unix.WDIOC_SETOPTIONS: // its number says the opposite
		return Ioctl{In: 4}, true
	case unix.WDIOC_KEEPALIVE:
		return Ioctl{}, true
	}
	return Ioctl{}, false
}

// ofInput: include/uapi/linux/input.h and joystick.h. Many have the length of the caller's buffer in their number, and
// fill a part of it: so it goes both ways.
func ofInput(command uint32) (Ioctl, bool) {
	const grab = 0x40044590 // EVIOCGRAB
	kind, number, size := byte(command>>8), byte(command), declared(command)
	both := Ioctl{In: size.Out, Out: size.Out}
	switch {
	case command == grab:
		return Ioctl{}, true
	case size.In != 0 || size.Out == 0:
	case kind == 'E':
		return both, number >= 1 && number <= 3 || number >= 6 && number <= 9 || number >= 0x18 && number < 0x80
	case kind == 'j':
		return both, number == 1 || number >= 0x11 && number <= 0x13 || number == 0x32 || number == 0x34
	}
	return Ioctl{}, false
}

// ofDisk is for one that is a plain file; nbd answers these itself.
func ofDisk(command uint32) (Ioctl, bool) {
	switch command {
	case unix.BLKGETSIZE64, unix.BLKGETSIZE:
		return Ioctl{Out: 8}, true
	case unix.BLKSSZGET, unix.BLKPBSZGET, unix.BLKROGET:
		return Ioctl{Out: 4}, true
	}
	return Ioctl{}, false
}
