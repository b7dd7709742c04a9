package image

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// Linux cannot peek at the queues of a terminal. takeState therefore reads them and puts them back, while all
// processes that have the terminal are frozen. See drivers/tty/n_tty.c.

const (
	// lineBuffer is the size of a line discipline's input buffer (N_TTY_BUF_SIZE).
	lineBuffer = 4096
	// maxInput leaves room in it. Behind a full buffer, more input may wait that has not been processed yet.
	maxInput = lineBuffer - 256
)

// takeState describes the modes, size and queues of a pseudoterminal. slave is non-blocking.
func (p *Pty) takeState(master, slave int) error {
	modes, err1 := unix.IoctlGetTermios(slave, unix.TCGETS)
	size, err2 := unix.IoctlGetWinsize(slave, unix.TIOCGWINSZ)
	packets, err3 := unix.IoctlGetInt(master, unix.TIOCGPKT)
	discipline, err4 := unix.IoctlGetInt(slave, unix.TIOCGETD)
	exclusive, err5 := unix.IoctlGetInt(slave, unix.TIOCGEXCL)
	switch err := cmp.Or(err1, err2, err3, err4, err5); {
	case err != nil:
		return err
	case discipline != 0:
		return errors.New("the terminal has a special line discipline")
	}
	p.Modes, p.Size, p.Packets, p.Exclusive = inject.Bytes(modes), inject.Bytes(size), packets != 0, exclusive != 0
	if err := checkInputRoom(slave); err != nil {
		return err
	}
	err := errors.Join(setPackets(master, false), p.takeInput(slave, *modes), p.takeOutput(master))
	p.OutputStopped = sys.Events(slave, unix.POLLOUT)&unix.POLLOUT == 0
	return errors.Join(err, p.refill(master, slave, *modes))
}

// readable also waits for the kernel to process the data that has been written (n_tty_poll).
func readable(fd int) bool { return sys.Events(fd, unix.POLLIN)&unix.POLLIN != 0 }

func setPackets(master int, on bool) error {
	if on {
		return unix.IoctlSetPointerInt(master, unix.TIOCPKT, 1)
	}
	return unix.IoctlSetPointerInt(master, unix.TIOCPKT, 0)
}

// takeInput reads the complete lines, and then the rest.
func (p *Pty) takeInput(slave int, modes unix.Termios) error {
	for modes.Lflag&unix.ICANON != 0 && readable(slave) {
		line := make([]byte, lineBuffer)
		n, err := unix.Read(slave, line)
		if err != nil {
			return fmt.Errorf("read the terminal's input: %w", err)
		}
		p.Lines = append(p.Lines, line[:n])
	}
	modes.Lflag &^= unix.ICANON
	modes.Cc[unix.VMIN], modes.Cc[unix.VTIME] = 0, 0
	if err := unix.IoctlSetTermios(slave, unix.TCSETS, &modes); err != nil {
		return err
	}
	rest := make([]byte, lineBuffer)
	n, err := unix.Read(slave, rest)
	p.Input = rest[:max(n, 0)]
	return err
}

func (p *Pty) takeOutput(master int) error {
	for b := make([]byte, lineBuffer); readable(master); {
		n, err := unix.Read(master, b)
		if err != nil || n == 0 {
			return err
		}
		p.Output = append(p.Output, b[:n]...)
	}
	return nil
}

// restoreState gives a new pseudoterminal the result of takeState.
func (p *Pty) restoreState(master, slave int) error {
	var modes unix.Termios
	var size unix.Winsize
	_, err1 := binary.Decode(p.Modes, binary.NativeEndian, &modes)
	_, err2 := binary.Decode(p.Size, binary.NativeEndian, &size)
	if err1 != nil || err2 != nil {
		return ErrDamaged
	}
	err := cmp.Or(unix.IoctlSetWinsize(slave, unix.TIOCSWINSZ, &size), p.refill(master, slave, modes))
	if err == nil && p.Exclusive {
		err = unix.IoctlSetInt(slave, unix.TIOCEXCL, 0)
	}
	return err
}

// The special characters of plainModes: ^D, ^V and ^S.
const keyEOF, keyLiteral, keyStop = 4, 22, 19

// plainModes returns the modes in which a terminal takes the result of Pty.keys unchanged.
func plainModes(modes unix.Termios) unix.Termios {
	plain := modes
	plain.Iflag, plain.Oflag, plain.Lflag = modes.Iflag&unix.IUTF8, 0, modes.Lflag&unix.ICANON|unix.IEXTEN
	clear(plain.Cc[:])
	plain.Cc[unix.VEOF], plain.Cc[unix.VLNEXT] = keyEOF, keyLiteral
	return plain
}

// keys returns what must be typed to recreate the input.
func (p *Pty) keys(modes unix.Termios) (keys []byte) {
	press := func(text []byte) {
		for _, b := range text {
			if modes.Lflag&unix.ICANON != 0 && (b == keyEOF || b == keyLiteral || b == '\n') {
				keys = append(keys, keyLiteral)
			}
			keys = append(keys, b)
		}
	}
	for _, line := range p.Lines {
		if last := len(line) - 1; last >= 0 && line[last] == '\n' {
			press(line[:last])
			keys = append(keys, '\n')
		} else {
			press(line)
			keys = append(keys, keyEOF)
		}
	}
	press(p.Input)
	return keys
}

// refill fills the empty queues without processing their data again, and then sets the modes.
func (p *Pty) refill(master, slave int, modes unix.Termios) (err error) {
	plain := plainModes(modes)
	err = unix.IoctlSetTermios(slave, unix.TCSETS, &plain) // clearing IXON also restarts the output
	err = errors.Join(err, typeKeys(slave, p.keys(modes)), refillOutput(master, slave, p.Output))
	if p.OutputStopped {
		plain.Iflag, plain.Cc[unix.VSTOP] = plain.Iflag|unix.IXON, keyStop
		err = errors.Join(err, unix.IoctlSetTermios(slave, unix.TCSETS, &plain), typeKeys(slave, []byte{keyStop}))
	}
	return errors.Join(err, unix.IoctlSetTermios(slave, unix.TCSETS, &modes), setPackets(master, p.Packets))
}

// refillOutput writes as much as a pseudoterminal can have held, which depends on how its writer has packed the
// kernel's buffers. Their limit does not apply to small ones that are reused (tty_buffer_alloc in
// drivers/tty/tty_buffer.c), so the rest goes into those.
func refillOutput(master, slave int, data []byte) error {
	const small, large, limit = 256, 1792, 8192 // MIN_TTYB_SIZE, TTY_BUFFER_PAGE, and what always fits
	// fill writes pieces of a size until there is no room, and returns the rest.
	fill := func(data []byte, size int) ([]byte, error) {
		for len(data) > 0 {
			n, err := unix.Write(slave, data[:min(size, len(data))])
			if err != nil {
				return data, err
			}
			data = data[n:]
		}
		return nil, nil
	}
	if len(data) > limit {
		_, _ = fill(make([]byte, 4*limit), small) // it ends with EAGAIN
		if err := new(Pty).takeOutput(master); err != nil {
			return err
		}
		data, _ = fill(data, large) // another error will recur
	}
	if _, err := fill(data, small); err != nil {
		return fmt.Errorf("put back the terminal's output: %w", err)
	}
	return nil
}

// typeKeys adds input at once. The kernel would process a write to the master later, with other modes.
func typeKeys(slave int, keys []byte) error {
	for _, key := range keys {
		if err := unix.IoctlSetPointerInt(slave, unix.TIOCSTI, int(key)); err != nil {
			return fmt.Errorf("put back the terminal's input: %w", err)
		}
	}
	return nil
}
