package steer

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"math/bits"
	"net"
	"net/netip"
	"os"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// fromTunnel is the mark of packets that sockets in a netns are to get. All others are theirs, and go to the owner.
const fromTunnel = 1

// netns is a network namespace in which all addresses are local. It lives as long as a socket in it.
type netns struct {
	emitter
	tap    *os.File // has what its sockets send
	paged  bool     // tap can deliver packets, too
	cookie uint64
	calls  chan func()     // for a thread that is in it
	ctx    context.Context // ends that
	source netip.Addr      // see setSource; only that thread uses it
}

// run creates the namespace or enters an existing one, tells made, and then makes calls until its ctx ends.
func (n *netns) run(existing *os.File, made chan<- error) {
	_ = sys.OnThread(func() error {
		n.emitter = emitter{-1, -1}
		var creator *os.File
		create := func() (err error) { creator, err = unshareNetwork(); return err }
		steps := []func() error{create, n.open, setRoutes, setRules}
		if existing != nil {
			steps = []func() error{func() error { return unix.Setns(int(existing.Fd()), unix.CLONE_NEWNET) }, n.open}
		}
		var err error
		for _, step := range steps {
			if err == nil {
				err = step()
			}
		}
		_ = creator.Close()
		for made <- err; err == nil; err = n.ctx.Err() {
			select {
			case f := <-n.calls:
				f()
			case <-n.ctx.Done():
			}
		}
		n.close()
		return n.tap.Close()
	})
}

// unshareNetwork moves the calling thread to a new network namespace that has its own socket hash tables. Each report
// lists the sockets, which otherwise walks the tables of the whole machine.
//
// The sizes are settings of the creator's namespace (tcp_child_ehash_entries in ip-sysctl.rst), so a temporary
// namespace is the creator. The caller closes it after the set-up, which its removal would delay. If the settings
// cannot be written, the temporary namespace is used, and creator is nil.
func unshareNetwork() (creator *os.File, err error) {
	const settings = "/proc/sys/net/ipv4/"
	err = unix.Unshare(unix.CLONE_NEWNET)
	if err != nil || os.WriteFile(settings+"tcp_child_ehash_entries", []byte("8192"), 0) != nil {
		return nil, err
	}
	_ = os.WriteFile(settings+"udp_child_hash_entries", []byte("1024"), 0)
	limits := map[string][]byte{} // their defaults depend on the size of the table
	for _, name := range []string{"tcp_max_syn_backlog", "tcp_max_tw_buckets"} {
		limits[name], _ = os.ReadFile(settings + name)
	}
	creator, _ = os.Open("/proc/thread-self/ns/net") // else it is removed at once
	if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
		for name, value := range limits {
			_ = os.WriteFile(settings+name, value, 0)
		}
	}
	return creator, err
}

// do calls f in it; nil is that of this process.
func (n *netns) do(f func() error) error {
	if n == nil {
		return f()
	}
	done := make(chan error, 1)
	select {
	case n.calls <- func() { done <- f() }:
		return <-done
	case <-n.ctx.Done():
		return errors.New("the daemon is stopping")
	}
}

func (n *netns) open() (err error) {
	// The owner passes on no ICMP.
	_ = os.WriteFile("/proc/sys/net/ipv4/tcp_mtu_probing", []byte("1"), 0)
	if n.emitter, err = newEmitter(fromTunnel); err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC,
		int(bits.ReverseBytes16(unix.ETH_P_ALL)))
	if err != nil {
		return err
	}
	n.tap = os.NewFile(uintptr(fd), "tap")
	const markAt = 1<<32 - 0x1000 + 20 // SKF_AD_OFF + SKF_AD_MARK
	// What tap sends has no route yet, and all source addresses are local.
	n.paged = cmp.Or(os.WriteFile("/proc/sys/net/ipv4/conf/lo/accept_local", []byte("1"), 0),
		os.WriteFile("/proc/sys/net/ipv4/conf/lo/route_localnet", []byte("1"), 0),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, fromTunnel)) == nil
	n.cookie, err = usock.Namespace(fd)
	return cmp.Or(err, unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, maxQueued),
		socket.Attach(fd, unix.SockFilter{Code: unix.BPF_LD | unix.BPF_ABS, K: markAt},
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: fromTunnel, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET}, unix.SockFilter{Code: unix.BPF_RET, K: ^uint32(0)}))
}

// inject gives a packet to the namespace's sockets. A raw socket would put a large one into contiguous memory of up to
// twice its size, all of which counts against the receiver's buffer.
func (n *netns) inject(p packet) {
	const large, loopback = 8 << 10, 1
	if n.paged && p.protocol == unix.IPPROTO_TCP && len(p.all) >= large && len(p.all) <= math.MaxUint16 {
		var header [ethernetSize]byte
		binary.BigEndian.PutUint16(header[ethernetSize-2:], p.etherType())
		if sys.Control(n.tap, func(fd int) error { return sendFrame(fd, loopback, header[:], p) }) == nil {
			return
		}
	}
	n.send(p)
}

// readTap reads a packet after struct virtio_net_hdr and a header of Ethernet.
func readTap(fd int, buffer []byte) (packet, error) {
	const cutAt, headers = 4, vnetSize + ethernetSize
	n, err := unix.Read(fd, buffer)
	if err != nil {
		return packet{}, err
	}
	p, ok := parse(buffer[min(headers, n):n])
	if !ok {
		return p, unix.EPROTO
	}
	if p.cut = binary.NativeEndian.Uint16(buffer[cutAt:]); p.cut == 0 {
		p.finish()
	}
	return p, nil
}

func setRoutes() error {
	const ethernet = 1500
	lo := &netlink.Device{Index: 1}
	if err := netlink.LinkSetUp(lo); err != nil {
		return fmt.Errorf("set up the loopback interface: %w", err)
	}
	for size, headers := range map[int]int{net.IPv4len: 40, net.IPv6len: 60} {
		err := netlink.RouteAdd(&netlink.Route{LinkIndex: 1, Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL,
			Scope: netlink.SCOPE_HOST, AdvMSS: ethernet - headers,
			Dst: &net.IPNet{IP: make(net.IP, size), Mask: make(net.IPMask, size)}})
		if err != nil && size == net.IPv4len { // a machine may do without IPv6
			return fmt.Errorf("add the route: %w", err)
		}
	}
	return nil
}

// setSource makes an IPv6 address the only one, other than ::1, that the kernel can choose for a new connection. The
// zero value removes it. It must be called through do.
func (n *netns) setSource(source netip.Addr) (err error) {
	if source == n.source {
		return nil
	}
	lo := &netlink.Device{Index: 1}
	addressOf := func(a netip.Addr) *netlink.Addr {
		return &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(128, 128)},
			Flags: unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE}
	}
	if n.source.IsValid() {
		err = netlink.AddrDel(lo, addressOf(n.source))
	}
	if n.source = source; source.IsValid() {
		err = netlink.AddrReplace(lo, addressOf(source))
	}
	return err
}

// setRules keeps the packets of its sockets from its own kernel, which would answer for their peers.
func setRules() error {
	c := &nftables.Conn{}
	table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "ssi"})
	chain := c.AddChain(&nftables.Chain{Table: table, Name: "in", Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityRaw})
	c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(fromTunnel)},
		&expr.Verdict{Kind: expr.VerdictDrop}}})
	if err := c.Flush(); err != nil {
		return fmt.Errorf("nf_tables: %w", err)
	}
	return nil
}

// sockets lists those of some protocols.
func (n *netns) sockets(protocols ...uint8) (all []entry, err error) {
	err = n.do(func() error {
		for _, protocol := range protocols {
			for _, version := range []string{"", "6"} {
				name := map[uint8]string{unix.IPPROTO_TCP: "tcp", unix.IPPROTO_UDP: "udp"}[protocol]
				text, err := os.ReadFile("/proc/thread-self/net/" + name + version)
				if err != nil && (version == "" || !errors.Is(err, fs.ErrNotExist)) {
					return err
				}
				all = append(all, parseTable(protocol, string(text))...)
			}
		}
		return nil
	})
	return all, err
}
