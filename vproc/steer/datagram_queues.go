package steer

import (
	"cmp"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// A datagram in transit is always in the queue of a stored socket. It moves in three steps: peek, send, and remove.
// The kernel stores the results of the last two in the journal, so the next daemon can finish the move.

// queue is a socket pair that holds messages. They are sent to the second socket and read from the first. Its users
// limit its size.
type queue [2]int

func newQueue(messages [][]byte) (queue, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return queue{-1, -1}, err
	}
	err = unix.SetsockoptInt(ends[1], unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, maxBuffer/2)
	for i := 0; i < len(messages) && err == nil; i++ {
		_, err = unix.Write(ends[1], messages[i])
	}
	if err != nil {
		usock.CloseAll(ends[:])
		return queue{-1, -1}, err
	}
	return ends, nil
}

// size returns the kernel memory that the messages use.
func (q queue) size() int {
	n, _ := unix.IoctlGetInt(q[1], unix.SIOCOUTQ) // it is a socket
	return n
}

// peekAll returns copies of the datagrams in a socket. It fails with socket.ErrBusy if one has descriptors.
func peekAll(fd int) ([]usock.Message, error) {
	all, err := usock.Peek(fd)
	for _, m := range all {
		if usock.CloseAll(m.Files); len(m.Files) > 0 {
			err = cmp.Or(err, fmt.Errorf("descriptors are being passed through the socket; %w", socket.ErrBusy))
		}
	}
	return all, err
}

// messages returns copies of the messages.
func (q queue) messages() (all [][]byte, err error) {
	queued, err := peekAll(q[0])
	for _, m := range queued {
		all = append(all, m.Data)
	}
	return all, err
}

// peekDatagram returns the first datagram of a socket, in room if it fits. Its descriptors are left for move.
func peekDatagram(fd int, room []byte) (m usock.Message, ok bool) {
	got, err := sys.RecvmsgUnix(fd, room, nil, unix.MSG_PEEK|unix.MSG_DONTWAIT|unix.MSG_TRUNC)
	if err != nil {
		return m, false
	} else if got.Size > len(room) {
		return peekDatagram(fd, make([]byte, got.Size))
	}
	return usock.Message{Data: room[:got.Size], From: usock.NameIn(got.Sender)}, true
}

// peekMessage returns the first message of a channel or queue, or nil.
func peekMessage(fd int, room []byte) []byte {
	if m, ok := peekDatagram(fd, room); ok && len(m.Data) > 0 {
		return m.Data
	}
	return nil
}

// move sends data through the socket to, and removes the first message of from unless the error is EAGAIN. name is the
// receiver, or "" for the peer. The descriptors of that message go with data, if the channel can pass them.
func (h *handshake) move(from, to int, name string, data []byte) error {
	var rights []byte
	if h.passes {
		m, _, _ := usock.Receive(from, make([]byte, 1), unix.MSG_PEEK) // at a limit some are missing, as for a program
		defer usock.CloseAll(m.Files)
		if len(m.Files) > 0 {
			rights = unix.UnixRights(m.Files...)
		}
	}
	h.reset()
	inode, _ := sys.Inode(from) // it is a socket
	h.source.Store(inode)
	send := func() error {
		return h.sent.Send(to, data, rights, usock.Address(name), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	}
	err := send()
	if errors.Is(err, unix.EMSGSIZE) && sys.OnThread(func() error { // this thread may have the rights of a user
		return unix.SetsockoptInt(to, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, len(data))
	}) == nil {
		err = send()
	}
	if !errors.Is(err, unix.EAGAIN) {
		h.remove(from)
	}
	h.source.Store(0)
	return err
}

// moved is like move, but only reports whether the message was removed.
func (h *handshake) moved(from, to int, name string, data []byte) bool {
	return !errors.Is(h.move(from, to, name, data), unix.EAGAIN)
}

func (h *handshake) remove(fd int) {
	receive := func() error { return h.received.Receive(fd, h.heard[:], nil, nil, unix.MSG_DONTWAIT) }
	if receive() != nil { // recvmmsg(2) first returns and clears the socket's error
		_ = receive()
	}
}

// settle prepares sockets for peekDatagram, and finishes an interrupted move from one of them.
func (h *handshake) settle(sources ...int) {
	for _, fd := range sources {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, -1) // fails for other files
		inode, err := sys.Inode(fd)
		if err == nil && inode == h.source.Load() && h.sent.Len >= 0 && h.received.Len < 0 {
			h.remove(fd)
		}
	}
	h.source.Store(0)
}
