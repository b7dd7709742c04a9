package image

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/vproc/socket"
)

// A remote command has a pseudoterminal on its node, and gets a new one when it migrates. What was typed and not yet
// read goes along.

// PeekTyped returns the unread input of a pseudoterminal, or nil if there is none. slave is
// non-blocking.
func PeekTyped(slave int) (*Pty, error) {
	modes, err := unix.IoctlGetTermios(slave, unix.TCGETS)
	if err != nil {
		return nil, err
	} else if err := checkInputRoom(slave); err != nil {
		return nil, err
	}
	p := new(Pty)
	if err := errors.Join(p.takeInput(slave, *modes), p.retype(slave, *modes)); err != nil ||
		len(p.Lines)+len(p.Input) == 0 {
		return nil, err
	}
	return p, nil
}

// checkInputRoom fails if more input may be waiting behind that which can be read.
func checkInputRoom(slave int) error {
	readable(slave)
	if unread, _ := unix.IoctlGetInt(slave, unix.TIOCINQ); unread > maxInput {
		return fmt.Errorf("the terminal's input queue is full; %w", socket.ErrBusy)
	}
	return nil
}

// retype adds the input of p to a terminal without processing it again, and then sets the modes.
func (p *Pty) retype(slave int, modes unix.Termios) (err error) {
	if keys := p.keys(modes); len(keys) > 0 {
		plain := plainModes(modes)
		plain.Oflag = modes.Oflag // others may be writing
		err = errors.Join(unix.IoctlSetTermios(slave, unix.TCSETS, &plain), typeKeys(slave, keys))
	}
	return errors.Join(err, unix.IoctlSetTermios(slave, unix.TCSETS, &modes))
}

// restoreTyped gives the new terminal of a command the unread input of its previous one, once.
func (r *Restorer) restoreTyped(slave int, modes unix.Termios) error {
	typed := r.Typed
	if r.Typed = nil; typed == nil || r.DryRun || r.move == nil {
		return nil
	}
	return typed.retype(slave, modes)
}
