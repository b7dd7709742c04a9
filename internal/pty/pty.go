// Package pty opens pseudoterminals and changes terminal modes; see pty(7) and termios(3).
//
// It has no state and no goroutines. A caller that puts a terminal into raw mode must restore it. The package must
// never make a terminal the controlling terminal of this process.
package pty

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// Open opens a new pseudoterminal. master is served by the runtime's poller, so
// that deadlines work; slave is blocking, for a new process. Neither is
// inherited by programs.
func Open() (master, slave *os.File, err error) {
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("open /dev/ptmx: %w", err)
	}
	if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
		_ = unix.Close(fd)
		return nil, nil, fmt.Errorf("unlock pseudoterminal: %w", err)
	}
	master = os.NewFile(uintptr(fd), "/dev/ptmx")
	if slave, err = Slave(master); err != nil {
		return nil, nil, errors.Join(err, master.Close())
	}
	return master, slave, nil
}

// Slave opens that of a master, as Open does.
func Slave(master *os.File) (*os.File, error) {
	n, err := number(master, unix.TIOCGPTN)
	if err != nil {
		return nil, fmt.Errorf("number of pseudoterminal: %w", err)
	}
	name := "/dev/pts/" + strconv.Itoa(n)
	fd, err := unix.Open(name, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// IsTerminal reports whether f is a terminal.
func IsTerminal(f *os.File) bool {
	_, err := Modes(f)
	return err == nil
}

// control calls do with the descriptor of f, which stays as it is (Fd would make
// it blocking).
func control(f *os.File, do func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var derr error
	if err := raw.Control(func(fd uintptr) { derr = do(int(fd)) }); err != nil {
		return err
	}
	return derr
}

// Modes returns the modes of the terminal f.
func Modes(f *os.File) (t *unix.Termios, err error) {
	err = control(f, func(fd int) error {
		t, err = unix.IoctlGetTermios(fd, unix.TCGETS)
		return err
	})
	return t, err
}

// SetModes sets the modes of the terminal f once its output is written.
func SetModes(f *os.File, t *unix.Termios) error {
	return control(f, func(fd int) error { return unix.IoctlSetTermios(fd, unix.TCSETSW, t) })
}

// SetModesNow is SetModes that does not wait.
func SetModesNow(f *os.File, t *unix.Termios) error {
	return control(f, func(fd int) error { return unix.IoctlSetTermios(fd, unix.TCSETS, t) })
}

// Raw returns t changed as by cfmakeraw(3): every byte passes as it is.
func Raw(t unix.Termios) *unix.Termios {
	t.Iflag &^= unix.IGNBRK | unix.BRKINT | unix.PARMRK | unix.ISTRIP | unix.INLCR | unix.IGNCR |
		unix.ICRNL | unix.IXON
	t.Oflag &^= unix.OPOST
	t.Lflag &^= unix.ECHO | unix.ECHONL | unix.ICANON | unix.ISIG | unix.IEXTEN
	t.Cflag &^= unix.CSIZE | unix.PARENB
	t.Cflag |= unix.CS8
	t.Cc[unix.VMIN], t.Cc[unix.VTIME] = 1, 0
	return &t
}

// Size returns the rows and columns of the terminal f.
func Size(f *os.File) (rows, cols uint16, err error) {
	err = control(f, func(fd int) error {
		w, err := unix.IoctlGetWinsize(fd, unix.TIOCGWINSZ)
		if err == nil {
			rows, cols = w.Row, w.Col
		}
		return err
	})
	return rows, cols, err
}

// SetSize sets the rows and columns of the terminal f; its foreground process
// group gets SIGWINCH.
func SetSize(f *os.File, rows, cols uint16) error {
	return control(f, func(fd int) error {
		return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: rows, Col: cols})
	})
}

// number is what an ioctl(2) tells of the terminal f.
func number(f *os.File, request uint) (n int, err error) {
	err = control(f, func(fd int) (err error) {
		n, err = unix.IoctlGetInt(fd, request)
		return err
	})
	return n, err
}

// ForegroundGroup is the foreground process group of the terminal whose master is f,
// 0 if there is none.
func ForegroundGroup(f *os.File) (pgrp int, err error) { return number(f, unix.TIOCGPGRP) }

// Foreground reports whether this process belongs to the foreground process
// group of the terminal f.
func Foreground(f *os.File) bool {
	fg, err := ForegroundGroup(f)
	return err == nil && fg == unix.Getpgrp()
}

// Device is the number of the terminal f, also if f is /dev/tty.
func Device(f *os.File) (dev int, err error) { return number(f, unix.TIOCGDEV) }

// PacketModes is the bit of a packet that tells of changed modes, TIOCPKT_IOCTL of
// ioctl_tty(2): only a terminal with EXTPROC tells of them.
const PacketModes = 1 << 6

// SetPackets has each read of a master return a packet: a byte that says what it is, and data
// if that is TIOCPKT_DATA; see TIOCPKT in ioctl_tty(2).
func SetPackets(master *os.File, on bool) error {
	value := 0
	if on {
		value = 1
	}
	return control(master, func(fd int) error { return unix.IoctlSetPointerInt(fd, unix.TIOCPKT, value) })
}
