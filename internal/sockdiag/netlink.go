package sockdiag

import "golang.org/x/sys/unix"

// From linux/netlink_diag.h.
const netlinkRequestSize, netlinkReplySize = 20, 28 // struct netlink_diag_req, struct netlink_diag_msg

const stateConnected = 1 // NETLINK_CONNECTED

// Netlink describes a netlink(7) socket.
type Netlink struct {
	Connected      bool
	Port, PeerPort uint32
	Inode          uint32
}

// ListNetlink calls each for every netlink socket of a protocol that has a port or is a member of a group.
func ListNetlink(protocol uint8, each func(Netlink)) error {
	request := make([]byte, netlinkRequestSize)
	request[0], request[1] = unix.AF_NETLINK, protocol
	return query(unix.Socket, request, true, func(b []byte) {
		if len(b) >= netlinkReplySize {
			each(Netlink{Connected: b[3] == stateConnected, Port: u32(b, 4), PeerPort: u32(b, 8), Inode: u32(b, 16)})
		}
	})
}
