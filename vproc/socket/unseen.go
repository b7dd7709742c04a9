package socket

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

// MSG_PEEK does not show all that Unix sockets have queued. An Inspector shows the rest without changing it.

// ErrEmpty is the error for an empty datagram that cannot be described.
var ErrEmpty = fmt.Errorf("the socket has an empty datagram; %w", ErrBusy)

// received returns the datagrams of a socket. ok is false for a stream, or if they cannot be read.
func received(in *inspect.Inspector, fd int) (all []inspect.Packet, ok bool) {
	kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE) // it is a socket
	if kind == unix.SOCK_STREAM || sys.Events(fd, unix.POLLIN)&unix.POLLIN == 0 {
		return nil, false
	}
	all, err := in.UnixReceived(fd)
	return all, err == nil
}

// AddEmpty adds the empty datagrams that usock.Peek has omitted, because they have been peeked at before. It reports
// false if it cannot find out. in may be nil. The caller closes the files of the result, also after an error.
func AddEmpty(in *inspect.Inspector, fd int, seen []usock.Message) (all []usock.Message, known bool, err error) {
	packets, ok := received(in, fd)
	if !ok {
		return seen, false, nil
	}
	for _, p := range packets {
		switch {
		case len(seen) > 0 && len(seen[0].Data) == p.Size && (p.Size > 0 || p.HasFiles == (len(seen[0].Files) > 0)):
			all, seen = append(all, seen[0]), seen[1:]
		case p.Size == 0 && !p.HasFiles:
			all = append(all, usock.Message{})
		default:
			return append(all, seen...), true, ErrEmpty
		}
	}
	if len(seen) > 0 {
		err = fmt.Errorf("the socket's queue is changing; %w", ErrBusy)
	}
	return append(all, seen...), true, err
}

// hasEmpty reports whether a socket is known to have an empty datagram.
func (w *Web) hasEmpty(fd int) bool {
	packets, _ := received(w.Inspector, fd)
	return slices.ContainsFunc(packets, func(p inspect.Packet) bool { return p.Size == 0 })
}

// describeSent reads what a client has written to a connection that is not accepted yet.
func (w *Web) describeSent(fd int, u *Unix) error {
	if unread, _ := unix.IoctlGetInt(fd, unix.SIOCOUTQ); unread == 0 {
		return nil
	}
	var st unix.Stat_t
	_ = unix.Fstat(fd, &st) // it is open
	packets, err := w.Inspector.UnixSent(fd)
	if errors.Is(err, unix.E2BIG) || len(packets) >= sys.MaxCalls {
		err = errors.New("there is too much")
	}
	for _, p := range packets {
		switch u.Sent = append(u.Sent, p.Data); {
		case len(p.Data) < p.Size:
			err = errors.New("there is too much")
		case p.HasFiles || p.Urgent || p.User != st.Uid && p.User != math.MaxUint32:
			err = errors.New("it has descriptors, urgent data or the credentials of another user")
		}
	}
	if err != nil {
		return fmt.Errorf("the socket has sent data, and its connection is not accepted yet (%w); %w", err, ErrBusy)
	}
	return nil
}

// sendAgain writes the Sent data of a connected client, unless that has been done. A deputy does it, so that no crash
// leaves a part, and the server gets the user's credentials.
func (m *Wired) sendAgain() error {
	if unread, _ := unix.IoctlGetInt(m.FD, unix.SIOCOUTQ); unread > 0 || len(m.Sent) == 0 {
		return nil
	} else if err := usock.Unlimit(m.FD); err != nil { // until finish
		return err
	}
	calls := []sys.Call{sys.ContinueOrphan()}
	for _, data := range m.Sent {
		calls = append(calls, sendCall(m.FD, data, 0))
	}
	if err := runAs(sys.Identity{UID: m.User, EUID: m.User, GID: m.Group, EGID: m.Group}, calls); err != nil {
		return err
	}
	return checkSent(calls[1:])
}
