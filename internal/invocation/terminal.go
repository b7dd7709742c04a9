package invocation

import "syscall"

// terminal is what the ioctls of ioctl_tty(2) tell about a terminal.
type terminal struct {
	modes      syscall.Termios
	size       struct{ rows, cols, _, _ uint16 }
	device     uint32
	controls   bool // it is this process's controlling terminal
	foreground bool // and the process is in its foreground
}

// examine returns nil if fd is not a terminal.
func examine(fd int) *terminal {
	t := &terminal{}
	if ioctl(fd, syscall.TCGETS, &t.modes) != nil {
		return nil
	}
	_, _ = ioctl(fd, syscall.TIOCGWINSZ, &t.size), ioctl(fd, syscall.TIOCGDEV, &t.device) // fail after a hangup
	var group int32
	t.controls = ioctl(fd, syscall.TIOCGPGRP, &group) == nil
	t.foreground = t.controls && int(group) == syscall.Getpgrp()
	return t
}

// terminal adds the field term if stdin and stdout are terminals, or else the field tty if the process has a
// controlling terminal. It returns bits for the field files, and whether it has added term.
func (o *object) terminal(streams [3]int) (files uint64, hasTerm bool) {
	var all [3]*terminal
	for i, fd := range streams {
		all[i] = examine(fd)
	}
	in, out := all[0], all[1]
	if in == nil || out == nil {
		o.controllingTerminal(all)
		return 0, false
	}
	o.begin("term")
	o.modes(in)
	o.flag("controls", in.controls && out.controls)
	o.end()
	if all[2] == nil {
		files |= SplitStderr
	}
	if !in.foreground {
		files |= Background
	}
	return files, true
}

func (o *object) controllingTerminal(streams [3]*terminal) {
	fd, err := syscall.Open("/dev/tty", syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_NOCTTY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	t := examine(fd)
	if _ = syscall.Close(fd); t == nil {
		return
	}
	same := uint64(0)
	for i, stream := range streams {
		if stream != nil && stream.device == t.device {
			same |= 1 << i
		}
	}
	o.begin("tty")
	o.modes(t)
	o.number("files", same)
	o.flag("background", !t.foreground)
	o.end()
}

// modes adds the fields of api.Term.
func (o *object) modes(t *terminal) {
	const controlChars = 19 // NCCS in include/uapi/asm-generic/termbits.h
	o.number("iflag", uint64(t.modes.Iflag))
	o.number("oflag", uint64(t.modes.Oflag))
	o.number("cflag", uint64(t.modes.Cflag))
	o.number("lflag", uint64(t.modes.Lflag))
	o.bytes("cc", t.modes.Cc[:controlChars])
	o.number("rows", uint64(t.size.rows))
	o.number("cols", uint64(t.size.cols))
}
