package steer

import (
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// inspectTime is how often connection tracking and iptables-legacy are looked for; neither announces its start.
	// A rule that drops, changes or redirects packets applies at once, because it applies to the pilots.
	inspectTime = 100 * time.Millisecond
	// linkTime is how long the kind of a device is remembered. It changes only if the device's index is reused.
	linkTime = 10 * time.Second
)

// bypass decides whether packets may skip the IP layer's output path, given that their pilot has passed it unchanged.
// They may not if anything there needs to see every packet. It is not safe for concurrent use.
type bypass struct {
	netfilter, xfrm int // netlink sockets; -1 if the kernel lacks that protocol
	failed          bool

	generation uint32 // of the nf_tables rule set for which hasRules is known; 0: none
	hasRules   bool

	inspected time.Time
	tracks    bool // the result of tracksOrFilters

	listed  time.Time
	headers map[int]int // the results of linkHeaderSize
}

func newBypass() *bypass {
	b := &bypass{headers: map[int]int{}}
	open := func(protocol int) int {
		fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, protocol)
		b.failed = b.failed || err != nil && !errors.Is(err, unix.EPROTONOSUPPORT)
		return fd
	}
	b.netfilter, b.xfrm = open(unix.NETLINK_NETFILTER), open(unix.NETLINK_XFRM)
	return b
}

func (b *bypass) close() { _, _ = unix.Close(b.netfilter), unix.Close(b.xfrm) }

// allowed reports whether a packet may go straight to a device, with a link-layer header of the given size.
func (b *bypass) allowed(link, headerSize int, now time.Time) bool {
	if now.Sub(b.listed) > linkTime {
		clear(b.headers)
		b.listed = now
	}
	if _, known := b.headers[link]; !known {
		b.headers[link] = linkHeaderSize(link)
	}
	return !b.failed && b.headers[link] == headerSize && !b.filtered(now) && !b.hasPolicies()
}

// linkHeaderSize returns the size of a device's link-layer header, or -1 unless the device is known to need nothing
// else. Some tunnels, for example, take their destination from the packet's route.
func linkHeaderSize(index int) int {
	link, err := netlink.LinkByIndex(index)
	if err != nil || !slices.Contains([]string{"device", "veth", "bridge", "bond", "team", "vlan", "macvlan", "tuntap",
		"wireguard"}, link.Type()) {
		return -1
	}
	switch link.Attrs().EncapType {
	case "ether":
		return ethernetSize
	case "none":
		return 0
	}
	return -1
}

// filtered reports whether netfilter may act on outgoing packets.
func (b *bypass) filtered(now time.Time) bool {
	const idAt = 8 // after struct nfgenmsg and the header of NFTA_GEN_ID
	var generation uint32
	reply, err := askKernel(b.netfilter, unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETGEN, idAt+4)
	if err == nil {
		generation = binary.BigEndian.Uint32(reply[idAt:])
	} else if b.netfilter >= 0 && !errors.Is(err, unix.EINVAL) {
		return true
	} else { // the kernel has no nf_tables; each request would make it look for the module
		_, b.netfilter, b.generation, b.hasRules = unix.Close(b.netfilter), -1, 0, false
	}
	changed := generation != b.generation
	if changed && !b.tracks || now.Sub(b.inspected) > inspectTime {
		b.tracks, b.inspected = tracksOrFilters(), now
	}
	if changed && !b.tracks { // a large rule set is slow to list, and nearly always tracks connections
		if b.hasRules, err = hasOutputRules(); err != nil {
			return true
		}
		b.generation = generation
	}
	return b.tracks || b.hasRules
}

// tracksOrFilters reports whether connections are tracked, or iptables-legacy has a table. The tracker rejects
// acknowledgements of data that it has not seen, even if only incoming packets are filtered.
func tracksOrFilters() bool {
	paths := []string{"/proc/sys/net/netfilter/nf_conntrack_count", "/proc/thread-self/net/ip_tables_names",
		"/proc/thread-self/net/ip6_tables_names"}
	return slices.ContainsFunc(paths, func(path string) bool {
		text, err := os.ReadFile(path)
		return err != nil && !errors.Is(err, fs.ErrNotExist) || strings.Trim(string(text), "0\n") != ""
	})
}

// hasOutputRules reports whether a chain of nf_tables has rules for outgoing IP packets. A chain without rules treats
// all packets like their pilots.
func hasOutputRules() (bool, error) {
	var c nftables.Conn
	chains, err := c.ListChains()
	for _, chain := range chains {
		if chain.Hooknum == nil || !slices.Contains([]nftables.TableFamily{nftables.TableFamilyINet,
			nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}, chain.Table.Family) ||
			*chain.Hooknum != unix.NF_INET_LOCAL_OUT && *chain.Hooknum != unix.NF_INET_POST_ROUTING {
			continue
		}
		if rules, err := c.GetRules(chain.Table, chain); err != nil || len(rules) > 0 {
			return true, nil //nolint:nilerr // it has a rule that the library cannot decode
		}
	}
	return false, err
}

// hasPolicies reports whether IPsec has a policy for outgoing packets. A pilot does not show that if the device does
// the encryption.
func (b *bypass) hasPolicies() bool {
	const getInfo = 0x25 // XFRM_MSG_GETSPDINFO
	const countAt = 12   // outcnt of struct xfrmu_spdinfo, after the flags and the header of XFRMA_SPD_INFO
	if b.xfrm < 0 {
		return false
	}
	reply, err := askKernel(b.xfrm, getInfo, countAt+4)
	return err != nil || binary.NativeEndian.Uint32(reply[countAt:]) != 0
}

// askKernel sends a netlink request whose payload is four zero bytes, and returns the first size bytes of the reply's
// payload. It runs for each large packet, where the netlink libraries would allocate several pages.
func askKernel(fd int, request uint16, size int) ([]byte, error) {
	const typeAt, flagsAt = 4, 6
	message := make([]byte, unix.NLMSG_HDRLEN+size)
	binary.NativeEndian.PutUint32(message, unix.NLMSG_HDRLEN+4)
	binary.NativeEndian.PutUint16(message[typeAt:], request)
	binary.NativeEndian.PutUint16(message[flagsAt:], unix.NLM_F_REQUEST)
	if _, err := unix.Write(fd, message[:unix.NLMSG_HDRLEN+4]); err != nil {
		return nil, err
	}
	n, err := unix.Read(fd, message) // the kernel has answered during the write
	switch payload := message[unix.NLMSG_HDRLEN:]; {
	case err != nil:
		return nil, err
	case n < len(message):
		return nil, unix.EPROTO
	case binary.NativeEndian.Uint16(message[typeAt:]) == unix.NLMSG_ERROR:
		return nil, unix.Errno(-int32(binary.NativeEndian.Uint32(payload)))
	default:
		return payload, nil
	}
}
