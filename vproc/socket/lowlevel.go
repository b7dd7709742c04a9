package socket

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
)

// Raw, ping, netlink and packet sockets cannot be forwarded. A job gets new ones on its target, if they name nothing
// that only the source has. See docs/decisions/0125-low-level-sockets.md.

// loopback is the name of the interface that every node has, and loopbackIndex its index.
const loopback, loopbackIndex = "lo", 1

// maxDiscarded limits the packets that Make removes from a new socket.
const maxDiscarded = 4096

// kindOf returns the arguments of socket(2), as far as the kernel reports them.
func kindOf(fd int) *LowLevel {
	get := func(name int) int32 {
		value, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, name) // it is a socket
		return int32(value)
	}
	return &LowLevel{Family: get(unix.SO_DOMAIN), Type: get(unix.SO_TYPE), Protocol: get(unix.SO_PROTOCOL)}
}

// IsLowLevel reports whether a socket is a raw, ping, netlink or packet socket.
func IsLowLevel(fd int) bool { return kindOf(fd).class() != 0 }

// class returns 0 for another kind of socket.
func (l *LowLevel) class() class {
	switch {
	case l.Family == unix.AF_NETLINK:
		return classNetlink
	case l.Family == unix.AF_PACKET:
		return classPacket
	case l.Family != unix.AF_INET && l.Family != unix.AF_INET6:
		return 0
	case l.Type == unix.SOCK_RAW:
		return classUDP | classRaw
	case l.Type == unix.SOCK_DGRAM && (l.Protocol == unix.IPPROTO_ICMP || l.Protocol == unix.IPPROTO_ICMPV6):
		return classUDP
	}
	return 0
}

func (l *LowLevel) isPing() bool { return l.class() == classUDP }

// DescribeLowLevel describes a socket of the job for which IsLowLevel is true, and disturbs nothing.
func (w *Web) DescribeLowLevel(fd int) (*LowLevel, error) {
	l := kindOf(fd)
	inode, err := sys.Inode(fd)
	if err = cmp.Or(err, checkOwnNamespace(fd)); err != nil {
		return nil, err
	}
	if l.Options, err = optionsOf(fd, int(l.Family), l.class()); err != nil {
		return nil, err
	}
	switch l.Family {
	case unix.AF_NETLINK:
		err = l.describeNetlink(fd, inode, w)
	case unix.AF_PACKET:
		err = l.describePacket(fd, inode)
	default:
		err = l.describeRaw(fd, inode)
	}
	return l, cmp.Or(err, checkCounters(l.Options), l.checkIdle(fd))
}

func checkOwnNamespace(fd int) error {
	other, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(other) }()
	ours, _ := usock.Namespace(other)
	if theirs, err := usock.Namespace(fd); err != nil || theirs != ours {
		return cmp.Or(err, errors.New("the socket belongs to another network namespace"))
	}
	return nil
}

// overhears reports whether the socket gets copies of other programs' packets. Its queue is then rarely empty.
func (l *LowLevel) overhears() bool {
	return l.Family == unix.AF_PACKET || l.class()&classRaw != 0 && len(l.Name) == 0
}

// checkIdle fails if the socket has input or output that the new one would lack.
func (l *LowLevel) checkIdle(fd int) error {
	switch events := sys.Events(fd, unix.POLLIN|unix.POLLRDHUP); {
	case events&(unix.POLLRDHUP|unix.POLLHUP) != 0:
		return errors.New("the socket is shut down")
	case events&unix.POLLERR != 0:
		return fmt.Errorf("the socket has an error that the process has not read; %w", ErrBusy)
	case events&unix.POLLIN != 0 && !l.overhears():
		return fmt.Errorf("the socket has unread messages; %w", ErrBusy)
	}
	return checkUncorked(fd)
}

// Make creates the socket in the network namespace of the calling thread. A deputy with the identity of the process
// opens, binds and connects it, so the process gets nothing that it could not have got itself.
func (l *LowLevel) Make(who sys.Identity) (int, error) {
	if l.class() == 0 {
		return -1, errors.New("the socket description is damaged")
	}
	fd, err := l.open(who)
	if err != nil {
		return -1, fmt.Errorf("the process may not open such a socket on the target: %w", err)
	}
	if err = SetOptions(fd, l.Options); err == nil {
		err = l.attach(fd, who)
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	discardInput(fd) // it has come before the filter and the name
	return fd, nil
}

func discardInput(fd int) {
	for range maxDiscarded {
		if _, _, err := unix.Recvfrom(fd, nil, unix.MSG_DONTWAIT); err != nil {
			return
		}
	}
}

func (l *LowLevel) socketCall() sys.Call {
	return sys.Call{Nr: unix.SYS_SOCKET,
		Args: [6]uint64{uint64(l.Family), uint64(l.Type | unix.SOCK_CLOEXEC), uint64(l.Protocol)}}
}

func (l *LowLevel) open(who sys.Identity) (int, error) {
	calls := []sys.Call{l.socketCall()}
	err := runAs(who, calls)
	return int(calls[0].Ret), err
}

// runAs has a deputy make calls, and returns the first error.
func runAs(who sys.Identity, calls []sys.Call) error {
	err := sys.Deputize(who, calls)
	for _, c := range calls {
		if err == nil && c.Errno() != 0 {
			err = c.Errno()
		}
	}
	return err
}

func (l *LowLevel) attach(fd int, who sys.Identity) error {
	var calls []sys.Call
	for i, name := range [][]byte{l.Name, l.Peer} {
		if len(name) > 0 {
			calls = append(calls, sys.Call{Nr: []uintptr{unix.SYS_BIND, unix.SYS_CONNECT}[i],
				Args: [6]uint64{uint64(fd), 0, uint64(len(name))}, Mem: []sys.Memory{{Arg: 1, Data: name}}})
		}
	}
	for _, o := range l.Requests {
		calls = append(calls, sys.Call{Nr: unix.SYS_SETSOCKOPT, Mem: []sys.Memory{{Arg: 3, Data: o.Value}},
			Args: [6]uint64{uint64(fd), uint64(o.Level), uint64(o.Name), 0, uint64(len(o.Value))}})
	}
	if len(calls) == 0 {
		return nil
	} else if err := l.checkFanoutFree(); err != nil {
		return err
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 0) // else a ping socket takes another's replies
	if err := runAs(who, calls); err != nil {
		return fmt.Errorf("the process cannot give the socket its addresses on the target: %w", err)
	}
	return SetOptions(fd, l.Options)
}

// request adds a call of setsockopt(2).
func (l *LowLevel) request(level, name int32, value []byte) {
	l.Requests = append(l.Requests, &Option{Level: level, Name: name, Value: value})
}

// encodeFixed returns a value of fixed size as the kernel has it.
func encodeFixed(value any) []byte {
	b, _ := binary.Append(nil, binary.NativeEndian, value) // its size is fixed
	return b
}
