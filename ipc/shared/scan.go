package shared

import (
	"fmt"
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sockdiag"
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

// scanUnix is the sockets of unix(7) that have a name and are no connection. Those of datagrams count as connected
// once a sender has connected to them, so with datagrams it looks at all.
func scanUnix(datagrams bool) (all []socket, err error) {
	states := uint32(1<<unix.BPF_TCP_LISTEN | 1<<unix.BPF_TCP_CLOSE)
	if datagrams {
		states |= 1 << unix.BPF_TCP_ESTABLISHED
	}
	err = sockdiag.ListUnix(states, func(s sockdiag.Unix) {
		if s.Name == "" || s.State == unix.BPF_TCP_ESTABLISHED && s.Type != unix.SOCK_DGRAM {
			return
		}
		all = append(all, socket{name: nameOf([]byte(s.Name)), kind: int32(s.Type), inode: s.Inode, user: s.UID,
			serves: s.State == unix.BPF_TCP_LISTEN || s.Type == unix.SOCK_DGRAM,
			file:   [2]uint32{s.FileInode, s.FileDevice}})
	})
	if err != nil {
		return nil, fmt.Errorf("list Unix sockets (module unix_diag): %w", err)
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

// scanTCP is those that listen.
func scanTCP() (all []socket, err error) {
	take := func(s sockdiag.Inet) {
		all = append(all, socket{address: s.Local, serves: true, kind: unix.SOCK_STREAM, user: s.UID, inode: s.Inode,
			onlyV6: s.OnlyV6})
	}
	for _, family := range []byte{unix.AF_INET6, unix.AF_INET} { // a kernel may lack the first
		err = sockdiag.ListInet(family, unix.IPPROTO_TCP, 1<<unix.BPF_TCP_LISTEN, take)
	}
	if err != nil {
		return nil, fmt.Errorf("list TCP listeners (modules inet_diag and tcp_diag): %w", err)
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
	s, err := sockdiag.FindTCP(from, to)
	// A closed socket has no inode, and may appear to belong to root.
	return s.UID, err == nil && s.Inode != 0 && s.State != unix.BPF_TCP_LISTEN
}
