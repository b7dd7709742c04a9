package socket

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sockdiag"
	"ssi/internal/sys"
)

// maxGroups is more than the multicast groups of any netlink protocol that can migrate.
const maxGroups = 128

// describeNetlink completes the description of a netlink socket of a job.
func (l *LowLevel) describeNetlink(fd int, inode uint64, job *Web) error {
	// In the other protocols a socket can own objects of the kernel, or the numbers of requests differ between nodes.
	if !slices.Contains([]int32{unix.NETLINK_ROUTE, unix.NETLINK_USERSOCK, sockdiag.Protocol,
		unix.NETLINK_KOBJECT_UEVENT}, l.Protocol) {
		return fmt.Errorf("the socket uses netlink protocol %d, which has state in this node's kernel", l.Protocol)
	}
	var own sockdiag.Netlink
	owners := map[uint32]uint64{}
	if err := sockdiag.ListNetlink(uint8(l.Protocol), func(s sockdiag.Netlink) {
		if owners[s.Port] = uint64(s.Inode); uint64(s.Inode) == inode {
			own = s
		}
	}); err != nil {
		return fmt.Errorf("list the netlink sockets (module netlink_diag): %w", err)
	}
	if peer := owners[own.PeerPort]; own.PeerPort != 0 && job.inet[peer] == nil {
		return fmt.Errorf("the socket is connected to netlink port %d, which is outside the job", own.PeerPort)
	}
	if own.Port != 0 {
		l.Name = encodeFixed(unix.RawSockaddrNetlink{Family: unix.AF_NETLINK, Pid: own.Port})
	}
	name, err := unix.Getpeername(fd)
	if peer, is := name.(*unix.SockaddrNetlink); is && own.Connected {
		l.Peer = encodeFixed(unix.RawSockaddrNetlink{Family: unix.AF_NETLINK, Pid: peer.Pid, Groups: peer.Groups})
	}
	return cmp.Or(err, l.describeGroups(fd))
}

func (l *LowLevel) describeGroups(fd int) error {
	const wordBits = 32
	bits := make([]byte, maxGroups/8)
	if _, err := sys.Getsockopt(fd, unix.SOL_NETLINK, unix.NETLINK_LIST_MEMBERSHIPS, bits); err != nil {
		return err
	}
	for i := range uint32(maxGroups) {
		if binary.NativeEndian.Uint32(bits[i/wordBits*4:])>>(i%wordBits)&1 == 0 {
			continue
		} else if l.reportsNode(i + 1) {
			return fmt.Errorf("the socket receives the events of this node (netlink group %d)", i+1)
		}
		l.request(unix.SOL_NETLINK, unix.NETLINK_ADD_MEMBERSHIP, encodeFixed(i+1))
	}
	return nil
}

// reportsNode reports whether the kernel or udev sends to a group. A member would take the target's events for changes
// to the source's interfaces or devices.
func (l *LowLevel) reportsNode(group uint32) bool {
	const udev = 2 // the kernel has group 1
	return l.Protocol != unix.NETLINK_USERSOCK && (l.Protocol != unix.NETLINK_KOBJECT_UEVENT || group <= udev)
}
