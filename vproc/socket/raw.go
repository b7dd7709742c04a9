package socket

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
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

// spareGroup is the highest group that ping_group_range accepts in all kernels. No user is expected to have it.
const spareGroup = 1<<31 - 1

// openPingAsAdmin opens a ping socket for a process with CAP_NET_ADMIN. The kernel admits only the groups in
// ping_group_range, even for root, but such a process may change that setting. The deputy takes a group of the range.
// If that is empty, it admits spareGroup for the time of its call, and undoes that even if this process crashes.
func (l *LowLevel) openPingAsAdmin(who sys.Identity) (int, error) {
	setting, err := unix.Open("/proc/sys/net/ipv4/ping_group_range", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(setting) }()
	if err := unix.Flock(setting, unix.LOCK_EX|unix.LOCK_NB); err != nil { // against another arrival
		return -1, fmt.Errorf("lock ping_group_range: %w; %w", err, ErrBusy)
	}
	old := make([]byte, 32)
	n, _ := unix.Pread(setting, old, 0) // else the next call fails
	var low, high uint32
	if _, err := fmt.Sscan(string(old[:max(n, 0)]), &low, &high); err != nil {
		return -1, fmt.Errorf("read ping_group_range: %w", err)
	}
	write := func(text []byte) sys.Call {
		return sys.Call{Nr: unix.SYS_PWRITE64, Args: [6]uint64{uint64(setting), 0, uint64(len(text))},
			Mem: []sys.Memory{{Arg: 1, Data: text}}}
	}
	calls, at := []sys.Call{l.socketCall()}, 0
	if low > high {
		low, at = spareGroup, 2
		calls = []sys.Call{sys.ContinueOrphan(), write(fmt.Append(nil, low, low)), calls[0], write(old[:n])}
	}
	who.Groups = append(slices.Clone(who.Groups), low)
	if err = runAs(who, calls); err != nil && calls[at].Ret > 0 {
		_ = unix.Close(int(calls[at].Ret))
	}
	return int(calls[at].Ret), err
}
