package usock

import (
	"cmp"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Message is one that a socket of unix(7) has received, or a piece of a stream.
type Message struct {
	Data  []byte
	Files []int  // descriptors that come with its first byte
	From  string // the name of its sender; see NameIn

	Sender *unix.Ucred // nil unless the socket has SO_PASSCRED
}

// maxFiles is how many descriptors come with one: SCM_MAX_FD.
const maxFiles = 253

// Peek is what a socket of unix(7) has received, and stays there. The caller closes the Files, also after an error.
func Peek(fd int) (all []Message, err error) {
	was, err1 := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF)
	kind, err2 := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	unread, err3 := unix.IoctlGetInt(fd, unix.SIOCINQ)
	if err := cmp.Or(err1, err2, err3); err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, was)) }()
	ended := sys.Events(fd, unix.POLLRDHUP)&unix.POLLRDHUP != 0
	for at, room := 0, make([]byte, unread+1); ; {
		m, size, err := peekAt(fd, at, room)
		switch {
		case errors.Is(err, unix.EAGAIN), err == nil && size == 0 && ended && len(m.Files) == 0:
			return all, nil
		case err != nil:
			return append(all, m), err
		case size > len(room):
			CloseAll(m.Files)
			room = make([]byte, size)
			continue
		}
		m.Data = slices.Clone(m.Data)
		if kind == unix.SOCK_STREAM && len(m.Files) > 0 { // the kernel has joined it to the bytes before it
			if plain, err := lastAt(fd, at, room[:size]); err != nil {
				return append(all, m), err
			} else if plain > 0 {
				all, m.Data = append(all, Message{Data: m.Data[:plain], Sender: m.Sender}), m.Data[plain:]
			}
		}
		all, at = append(all, m), at+size
	}
}

// peekAt looks at what comes after so many bytes.
func peekAt(fd, at int, room []byte) (m Message, size int, err error) {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, at); err != nil {
		return m, 0, err
	}
	return Receive(fd, room, unix.MSG_PEEK)
}

// Receive reads a message if there is one, and returns its whole size, too.
func Receive(fd int, room []byte, flags int) (m Message, size int, err error) {
	oob := make([]byte, 2*unix.CmsgSpace(4*maxFiles))
	got, err := sys.RecvmsgUnix(fd, room, oob, flags|unix.MSG_DONTWAIT|unix.MSG_TRUNC|unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return m, 0, err
	}
	m.Data, m.From = room[:min(got.Size, len(room))], NameIn(got.Sender)
	m.Sender = senderOf(oob[:got.ControlSize])
	if m.Files, err = sys.Rights(oob[:got.ControlSize]); got.Flags&unix.MSG_CTRUNC != 0 {
		err = unix.EMFILE
	}
	return m, got.Size, err
}

func senderOf(oob []byte) *unix.Ucred {
	all, _ := unix.ParseSocketControlMessage(oob) // the kernel has written it
	for i := range all {
		if sender, err := unix.ParseUnixCredentials(&all[i]); err == nil {
			return sender
		}
	}
	return nil
}

// NextPiece returns how many bytes a read of a stream may take so that descriptors, if it gets any, were sent with its
// first byte, and whether it may get any. size is len(room) if nothing is there. The socket has SO_PASSCRED.
func NextPiece(fd int, room []byte) (size int, files bool, _ error) {
	n, files, err := peekSize(fd, room, 0)
	if err != nil || n == 0 {
		return len(room), false, err
	} else if !files {
		return n, false, nil
	}
	plain, err := lastAt(fd, -1, room[:n])
	return cmp.Or(plain, n), plain == 0, err
}

// NextMessage is like NextSize, and also reports whether the message may have descriptors. The socket has SO_PASSCRED.
func NextMessage(fd int) (size int, files bool, _ error) {
	return peekSize(fd, []byte{0}, unix.MSG_TRUNC)
}

func peekSize(fd int, room []byte, flags int) (n int, files bool, err error) {
	var oob [unix.SizeofCmsghdr + 16]byte // for credentials, and no more
	n, _, flags, _, err = unix.Recvmsg(fd, room, oob[:], flags|unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return n, flags&unix.MSG_CTRUNC != 0, err
}

// lastAt is where the last of the pieces begins that the kernel has in a part of a stream. That one cannot be copied
// if its last byte cannot, and those before it count: unix_stream_read_generic in net/unix/af_unix.c.
func lastAt(fd, at int, room []byte) (int, error) {
	fault, err := unix.Mmap(-1, 0, 1, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Munmap(fault) }()
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, at); err != nil {
		return 0, err
	}
	n, _, _, _, err := unix.RecvmsgBuffers(fd, [][]byte{room[1:], fault}, nil, unix.MSG_PEEK|unix.MSG_DONTWAIT)
	if errors.Is(err, unix.EFAULT) {
		return 0, nil
	}
	return n, err
}

// Unlimit gives a socket a send buffer for any queue. It needs CAP_NET_ADMIN.
func Unlimit(fd int) error {
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 1<<29)
}

// Fill sends messages to the peer of a socket, however many they are.
func Fill(fd int, all []Message) error {
	err := Unlimit(fd)
	for _, m := range all {
		var oob []byte
		if len(m.Files) > 0 {
			oob = unix.UnixRights(m.Files...)
		}
		_, failed := unix.SendmsgN(fd, m.Data, oob, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		err = cmp.Or(err, failed)
	}
	return err
}

// CloseAll closes descriptors.
func CloseAll(fds []int) {
	for _, fd := range fds {
		_ = unix.Close(fd)
	}
}

// NextSize returns the size of the next message of a socket, or EAGAIN.
func NextSize(fd int) (int, error) {
	size, _, err := unix.Recvfrom(fd, nil, unix.MSG_DONTWAIT|unix.MSG_PEEK|unix.MSG_TRUNC)
	return size, err
}
