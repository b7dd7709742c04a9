package shared

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// socket is one of this kernel, in the role's network namespace, as sock_diag(7) tells of it.
type socket struct {
	name    string // of unix(7); "": it is one of TCP
	address netip.AddrPort
	onlyV6  bool
	kind    int32
	serves  bool // it listens, or takes datagrams
	inode   uint32
	user    uint32
	file    [2]uint32 // the inode and the device of its path
}

// diagnose makes a request, and gives take each answer with its attributes, which follow size bytes.
func diagnose(request []byte, flags netlink.HeaderFlags, size int, take func([]byte, map[uint16][]byte)) error {
	c, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	answers, err := c.Execute(netlink.Message{Data: request,
		Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request | flags}})
	for _, m := range answers {
		if len(m.Data) < size {
			continue
		}
		list, _ := netlink.UnmarshalAttributes(m.Data[size:]) // else it has none
		attributes := map[uint16][]byte{}
		for _, a := range list {
			attributes[a.Type] = a.Data
		}
		take(m.Data, attributes)
	}
	return err
}

// u32 is the word at an offset, or 0.
func u32(b []byte, at int) uint32 {
	if len(b) < at+4 {
		return 0
	}
	return binary.NativeEndian.Uint32(b[at:])
}

// scanUnix is the sockets of unix(7) that have a name and are no connection. Those of datagrams count as connected
// once a sender has connected to them, so with datagrams it looks at all.
func scanUnix(datagrams bool) (all []socket, err error) {
	const showName, showVFS, showUID, name, vfs, uid = 1, 2, 0x40, 0, 1, 7 // linux/unix_diag.h
	states := uint32(1<<unix.BPF_TCP_LISTEN | 1<<unix.BPF_TCP_CLOSE)
	if datagrams {
		states |= 1 << unix.BPF_TCP_ESTABLISHED
	}
	request, _ := binary.Append([]byte{unix.AF_UNIX, 0, 0, 0}, binary.NativeEndian,
		[5]uint32{states, 0, showName | showVFS | showUID})
	err = diagnose(request, netlink.Dump, 16, func(b []byte, a map[uint16][]byte) {
		kind, state := int32(b[1]), b[2]
		if len(a[name]) == 0 || state == unix.BPF_TCP_ESTABLISHED && kind != unix.SOCK_DGRAM {
			return
		}
		all = append(all, socket{name: nameOf(a[name]), kind: kind, inode: u32(b, 4), user: u32(a[uid], 0),
			serves: state == unix.BPF_TCP_LISTEN || kind == unix.SOCK_DGRAM,
			file:   [2]uint32{u32(a[vfs], 0), u32(a[vfs], 4)}})
	})
	if err != nil {
		return nil, fmt.Errorf("list the sockets of unix(7) (module unix_diag): %w", err)
	}
	return all, nil
}

// nameOf is the name in a sun_path, which is not empty.
func nameOf(b []byte) string {
	if b[0] == 0 {
		return "@" + string(b[1:])
	}
	name, _, _ := strings.Cut(string(b), "\x00")
	if !isPath(name) {
		return "./" + name
	}
	return name
}

// Sizes of struct inet_diag_req_v2 and struct inet_diag_msg.
const inetRequestSize, inetAnswerSize = 56, 72

func inetRequest(family byte, states uint32) []byte {
	request := make([]byte, inetRequestSize)
	request[0], request[1] = family, unix.IPPROTO_TCP
	binary.NativeEndian.PutUint32(request[4:], states)
	return request
}

// scanTCP is those that listen.
func scanTCP() (all []socket, err error) {
	const onlyV6 = 11 // INET_DIAG_SKV6ONLY
	take := func(b []byte, a map[uint16][]byte) {
		ip := netip.AddrFrom16([16]byte(b[8:])).Unmap()
		if b[0] == unix.AF_INET {
			ip = netip.AddrFrom4([4]byte(b[8:]))
		}
		all = append(all, socket{address: netip.AddrPortFrom(ip, binary.BigEndian.Uint16(b[4:])), serves: true,
			kind: unix.SOCK_STREAM, user: u32(b, 64), inode: u32(b, 68), onlyV6: string(a[onlyV6]) == "\x01"})
	}
	for _, family := range []byte{unix.AF_INET6, unix.AF_INET} { // a kernel may lack the first
		err = diagnose(inetRequest(family, 1<<unix.BPF_TCP_LISTEN), netlink.Dump, inetAnswerSize, take)
	}
	if err != nil {
		return nil, fmt.Errorf("list the listeners of TCP (modules inet_diag and tcp_diag): %w", err)
	}
	return all, nil
}

// loopback is the names under which a listener of TCP is offered.
func (k *socket) loopback() (names []string) {
	ip, v4 := k.address.Addr(), netip.AddrFrom4([4]byte{127, 0, 0, 1})
	if ip == v4 || ip.IsUnspecified() && !k.onlyV6 {
		names = append(names, netip.AddrPortFrom(v4, k.address.Port()).String())
	}
	if ip == netip.IPv6Loopback() || ip == netip.IPv6Unspecified() {
		names = append(names, netip.AddrPortFrom(netip.IPv6Loopback(), k.address.Port()).String())
	}
	return names
}

// userOf is who has the socket of TCP that is connected from one address of this node to another.
func userOf(from, to netip.AddrPort) (user uint32, ok bool) {
	family := byte(unix.AF_INET6)
	if from.Addr().Is4() {
		family = unix.AF_INET
	}
	request := inetRequest(family, ^uint32(0))
	binary.BigEndian.PutUint16(request[8:], from.Port())
	binary.BigEndian.PutUint16(request[10:], to.Port())
	copy(request[12:], from.Addr().AsSlice())
	copy(request[28:], to.Addr().AsSlice())
	binary.NativeEndian.PutUint64(request[48:], ^uint64(0)) // INET_DIAG_NOCOOKIE
	_ = diagnose(request, 0, inetAnswerSize, func(b []byte, _ map[uint16][]byte) {
		// One that was closed has no inode, and may seem root's; and the kernel falls back on a listener.
		user, ok = u32(b, 64), u32(b, 68) != 0 && b[1] != unix.BPF_TCP_LISTEN
	})
	return user, ok
}
