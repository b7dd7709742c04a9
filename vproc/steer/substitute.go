package steer

import (
	"cmp"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

var errTwice = errors.New("the process has opened the file twice")

// keep returns a descriptor of a real file for its relay, and the mark of a fifo that is open for reading and writing,
// or -1.
func (sub *Substitute) keep(fd int) (near, mark int, err error) {
	if sub.Type != 0 {
		near, err = dup(fd)
		return near, -1, err
	}
	if near, err = openPipe(fd, sub); err != nil {
		return -1, -1, err
	}
	if flags, _ := unix.FcntlInt(uintptr(near), unix.F_GETFL, 0); flags&unix.O_ACCMODE != unix.O_RDWR { // it is open
		return near, -1, nil
	}
	if mark, err = special.MarkMoved(near); err != nil {
		return -1, -1, errors.Join(err, unix.Close(near))
	}
	return near, mark, nil
}

// copySettings gives a real file what the process has set on its substitute.
func (sub *Substitute) copySettings(fd int) error {
	if sub.Type != 0 {
		return socket.ReplaceOptions(fd, sub.Options)
	}
	capacity, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0)
	flags, failed := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if err = cmp.Or(err, failed); err == nil && sub.Writes && sub.Packets != (flags&unix.O_DIRECT != 0) {
		return errors.New("the process has changed the packet mode")
	} else if err == nil && capacity != int(sub.Capacity) {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, int(sub.Capacity))
	}
	return err
}

// substituteFor is one that is like a file, and empty.
func substituteFor(fd int) (*Substitute, error) {
	if capacity, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); err == nil {
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		writes := flags&unix.O_ACCMODE == unix.O_WRONLY // who has both ends writes to itself
		return &Substitute{Reads: !writes, Writes: writes, Capacity: int32(capacity)}, err
	}
	kind, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	own, peer := usock.Names(fd)
	options, failed := socket.Options(fd)
	sub := &Substitute{Type: int32(kind), Reads: true, Writes: true, Name: []byte(own), PeerName: []byte(peer),
		Options: options}
	sub.User, sub.Group = usock.PeerOf(fd)
	return sub, cmp.Or(err, failed, untold(fd))
}

// untold fails if a socket would tell its process that this one sends.
func untold(fd int) error {
	for _, o := range []struct {
		number int
		name   string
	}{{unix.SO_PASSCRED, "SO_PASSCRED"}, {unix.SO_PASSPIDFD, "SO_PASSPIDFD"}, {unix.SO_PASSSEC, "SO_PASSSEC"}} {
		if on, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, o.number); on != 0 {
			return fmt.Errorf("the socket receives sender credentials (%s)", o.name)
		}
	}
	return nil
}

// make makes the file, and the near end of its relay.
func (sub *Substitute) make() (theirs, near int, err error) {
	if sub.Type == 0 {
		ends, err := sys.Pipe(int(sub.Capacity))
		if err == nil && sub.Packets {
			_ = writePackets(ends[1]) // it is a pipe
		}
		if sub.Writes {
			return ends[1], ends[0], err
		}
		return ends[0], ends[1], err
	}
	ends, err := usock.Pair(sub.kind(), sub.User, sub.Group,
		usock.Abstract(string(sub.Name)) || usock.Abstract(string(sub.PeerName)))
	if err != nil {
		return -1, -1, err
	}
	if err := socket.SetOptions(ends[0], sub.Options); err != nil {
		usock.CloseAll(ends[:])
		return -1, -1, err
	}
	if !sub.Writes {
		_ = unix.Shutdown(ends[0], unix.SHUT_WR)
	}
	name(ends[0], sub.Name)
	name(ends[1], sub.PeerName)
	return ends[0], ends[1], nil
}

// kind is the type that it gets: one of datagrams would not tell when it is closed.
func (sub *Substitute) kind() int {
	if sub.Type == unix.SOCK_DGRAM {
		return unix.SOCK_SEQPACKET
	}
	return int(sub.Type)
}

// name gives a socket one for getsockname(2) and getpeername(2), if it can.
func name(fd int, name []byte) {
	if len(name) > 0 {
		file, _ := usock.Name(fd, string(name))
		_ = unix.Close(file)
	}
}

func roomForMessages(fd int) error {
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, maxMessage)
}

// openPipe makes a description of its own for an end of one, which need not block.
func openPipe(fd int, sub *Substitute) (int, error) {
	if sub.Writes {
		near, err := sys.OpenAgain(fd, unix.O_WRONLY|unix.O_NONBLOCK)
		if err == nil && sub.Packets {
			_ = writePackets(near) // it is a pipe
		}
		return near, err
	}
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0) // it is open
	near, err := sys.OpenAgain(fd, flags&unix.O_ACCMODE|unix.O_NONBLOCK)
	if err == nil && sys.Events(fd, 0) == unix.POLLHUP { // a fifo tells that only to who has seen a writer
		writer, _ := sys.OpenAgain(fd, unix.O_WRONLY|unix.O_NONBLOCK)
		_ = unix.Close(writer)
	}
	return near, err
}

// writePackets gives a writing end O_DIRECT: pipe(2).
func writePackets(fd int) error {
	_, err := unix.FcntlInt(uintptr(fd), unix.F_SETFL, unix.O_DIRECT|unix.O_NONBLOCK)
	return err
}
