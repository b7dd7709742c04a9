package socket

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// describeRaw completes the description of a raw or ping socket.
func (l *LowLevel) describeRaw(fd int, inode uint64) error {
	local, err := rawAddress(syscall.Getsockname(fd))
	peer, noPort := rawAddress(syscall.Getpeername(fd))
	address := local.Addr()
	switch device := deviceIn(l.Options); {
	case err != nil:
		return err
	case !address.IsLoopback() && !address.IsUnspecified():
		return fmt.Errorf("the socket uses %v, which is an address of this node", address)
	case device != "" && device != loopback || hasLostDevice(fd, l.Options):
		return errors.New("the socket " + onInterface)
	case l.mayRouteMulticast():
		return errors.New("the socket may control this node's multicast routing")
	case noPort == nil:
		l.Peer = encodeName(peer)
	case address.IsLoopback() && l.isConnected(inode):
		return errors.New("the socket is connected without a port, so the kernel does not report its peer")
	}
	if address.IsLoopback() || l.isPing() && local.Port() != 0 {
		l.Name = encodeName(local)
	}
	if extra, err := hasExtraMemory(fd); err != nil || !extra {
		return err
	}
	return errors.New("the socket has joined a multicast group on the node that the process leaves for good")
}

// rawAddress is like AddrOf for package syscall. Package unix takes a raw socket of protocol 115 for one of L2TP.
func rawAddress(name syscall.Sockaddr, err error) (netip.AddrPort, error) {
	switch a := name.(type) {
	case *syscall.SockaddrInet4:
		return AddrOf(&unix.SockaddrInet4{Addr: a.Addr, Port: a.Port}), nil
	case *syscall.SockaddrInet6:
		return AddrOf(&unix.SockaddrInet6{Addr: a.Addr, Port: a.Port}), nil
	}
	return netip.AddrPort{}, err
}

// isConnected looks for the socket in a table such as /proc/net/raw. It reports true if that cannot be read.
func (l *LowLevel) isConnected(inode uint64) bool {
	const stateAt, inodeAt = 3, 9
	table := "/proc/thread-self/net/raw"
	if l.isPing() {
		table = "/proc/thread-self/net/icmp"
	}
	if l.Family == unix.AF_INET6 {
		table += "6"
	}
	text, err := os.ReadFile(table)
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > inodeAt && f[inodeAt] == strconv.FormatUint(inode, 10) {
			return f[stateAt] == "01"
		}
	}
	return err != nil
}

// mayRouteMulticast reports whether the socket may have used MRT_INIT, which only shows in a setting of the node.
func (l *LowLevel) mayRouteMulticast() bool {
	var version string
	switch {
	case l.isPing():
		return false
	case l.Family == unix.AF_INET && l.Protocol == unix.IPPROTO_IGMP:
		version = "ipv4"
	case l.Family == unix.AF_INET6 && l.Protocol == unix.IPPROTO_ICMPV6:
		version = "ipv6"
	default:
		return false
	}
	text, err := os.ReadFile("/proc/sys/net/" + version + "/conf/all/mc_forwarding")
	return err == nil && string(text) != "0\n"
}
