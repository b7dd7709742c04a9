// Package sockdiag queries the kernel's Unix, TCP, UDP, netlink and packet sockets with sock_diag(7).
//
// A query covers one network namespace, and fails with ENOENT if the kernel lacks the module for the protocol
// (unix_diag, inet_diag, tcp_diag, udp_diag, netlink_diag or af_packet_diag). States are bit masks: bit N selects the
// TCP state N, which the kernel also uses for the other protocols.
//
// The kernel produces its replies during the caller's system calls, so no query waits for an event. The package has
// no goroutines or locks.
package sockdiag

import (
	"encoding/binary"
	"iter"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// dumpSize is the largest datagram of a dump: netlink_recvmsg in net/netlink/af_netlink.c.
	dumpSize = 32 << 10
	// replySize is enough for the description of one socket.
	replySize = 512

	allStates = ^uint32(0)
	noCookie  = ^uint64(0) // INET_DIAG_NOCOOKIE
)

// Protocol is the netlink protocol of the queries.
const Protocol = unix.NETLINK_SOCK_DIAG

// Opener creates a socket like socket(2). It determines the network namespace of a query.
type Opener func(family, kind, protocol int) (int, error)

// query sends a request and calls each for every reply. The argument of each is valid only during that call.
func query(open Opener, request []byte, dump bool, each func([]byte)) error {
	fd, err := open(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	flags, size := uint16(unix.NLM_F_REQUEST), replySize
	if dump {
		flags, size = flags|unix.NLM_F_DUMP, dumpSize
	}
	buf := make([]byte, size)
	n := unix.SizeofNlMsghdr + copy(buf[unix.SizeofNlMsghdr:], request)
	binary.NativeEndian.PutUint32(buf, uint32(n)) // struct nlmsghdr
	binary.NativeEndian.PutUint16(buf[4:], unix.SOCK_DIAG_BY_FAMILY)
	binary.NativeEndian.PutUint16(buf[6:], flags)
	if _, err := unix.Write(fd, buf[:n]); err != nil {
		return err
	}
	for {
		if done, err := receive(fd, buf, each); err != nil || done || !dump {
			return err
		}
	}
}

// receive reads one datagram of replies, and reports whether the kernel marked it as the last.
func receive(fd int, buf []byte, each func([]byte)) (done bool, err error) {
	n, _, err := unix.Recvfrom(fd, buf, unix.MSG_DONTWAIT)
	if err != nil {
		return false, err
	}
	messages, err := syscall.ParseNetlinkMessage(buf[:n])
	for _, m := range messages {
		switch code := int32(u32(m.Data, 0)); {
		case m.Header.Type != unix.NLMSG_DONE && m.Header.Type != unix.NLMSG_ERROR:
			each(m.Data)
		case code < 0:
			return true, unix.Errno(-code)
		default:
			return true, nil
		}
	}
	return false, err
}

// attributes yields the type and value of each netlink attribute in b, up to the first malformed one.
func attributes(b []byte) iter.Seq2[uint16, []byte] {
	return func(yield func(uint16, []byte) bool) {
		for len(b) >= unix.SizeofNlAttr {
			n, kind := int(binary.NativeEndian.Uint16(b)), binary.NativeEndian.Uint16(b[2:])
			if n < unix.SizeofNlAttr || n > len(b) || !yield(kind, b[unix.SizeofNlAttr:n]) {
				return
			}
			b = b[min((n+unix.NLA_ALIGNTO-1)&^(unix.NLA_ALIGNTO-1), len(b)):]
		}
	}
}

// u32 returns the 32-bit number at an offset, or 0 if b is too short.
func u32(b []byte, at int) uint32 {
	if len(b) < at+4 {
		return 0
	}
	return binary.NativeEndian.Uint32(b[at:])
}
