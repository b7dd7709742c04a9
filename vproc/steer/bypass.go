package steer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// inspectTime is how often connection tracking and iptables-legacy are looked for; neither announces its start.
const inspectTime = 100 * time.Millisecond

// The subjects whose changes the kernel announces.
const routing, ruleSet, policies = 0, 1, 2

// bypass decides whether packets may skip the IP layer's output path, given that their pilot has passed it unchanged.
// They may not if anything there needs to see every packet. It is not safe for concurrent use.
type bypass struct {
	frames  int            // the packet socket of the offloader
	watches [3]unix.PollFd // netlink sockets by subject; -1 if the kernel lacks the protocol
	stale   [3]bool        // the subject has changed since it was inspected

	headers               map[int]int // the results of linkHeaderSize
	hasRules, hasPolicies bool
	tracks                bool // the result of tracksOrFilters
	inspected             time.Time
}

func newBypass(frames int) (*bypass, error) {
	b := &bypass{frames: frames, headers: map[int]int{}}
	const xfrmPolicy = 4 // XFRMNLGRP_POLICY
	var errs [3]error
	errs[routing] = b.watch(routing, unix.NETLINK_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_NEXTHOP,
		unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV4_NETCONF,
		unix.RTNLGRP_IPV6_IFADDR, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV6_RULE, unix.RTNLGRP_IPV6_NETCONF)
	errs[ruleSet] = b.watch(ruleSet, unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
	errs[policies] = b.watch(policies, unix.NETLINK_XFRM, xfrmPolicy)
	if err := errors.Join(errs[:]...); err != nil {
		b.close()
		return nil, fmt.Errorf("watch the network configuration: %w", err)
	}
	return b, nil
}

// watch subscribes to the announcements of a subject. Their content is not needed, so the buffer is minimal.
func (b *bypass) watch(subject, protocol int, groups ...uint32) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, protocol)
	b.watches[subject], b.stale[subject] = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}, err == nil
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil
	}
	name := &unix.SockaddrNetlink{Family: unix.AF_NETLINK}
	for _, group := range groups {
		name.Groups |= 1 << (group - 1)
	}
	return cmp.Or(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 0), unix.Bind(fd, name))
}

// close may be called on nil.
func (b *bypass) close() {
	for i := 0; b != nil && i < len(b.watches); i++ {
		_ = unix.Close(int(b.watches[i].Fd))
	}
}

// changed reports whether the kernel has announced a change since the last call. It does so before the call that made
// the change returns.
func (b *bypass) changed() bool {
	if n, err := unix.Poll(b.watches[:], 0); n == 0 || err != nil {
		return err != nil
	}
	for subject, w := range b.watches {
		for err := error(nil); w.Revents != 0 && (err == nil || errors.Is(err, unix.ENOBUFS)); {
			_, err = unix.Read(int(w.Fd), make([]byte, 1))
			b.stale[subject] = true
		}
	}
	return true
}

// allowed reports whether packets may go straight to a device, with a link-layer header of the given size.
func (b *bypass) allowed(link, headerSize int, now time.Time) bool {
	if b.stale[routing] {
		clear(b.headers)
		b.stale[routing] = false
	}
	if _, known := b.headers[link]; !known {
		b.headers[link] = linkHeaderSize(b.frames, link)
	}
	if b.headers[link] != headerSize {
		return false
	}
	if b.stale[ruleSet] && !b.tracks || now.Sub(b.inspected) > inspectTime {
		b.tracks, b.inspected = tracksOrFilters(), now
	}
	if b.tracks { // a large rule set is slow to list, and nearly always tracks connections
		return false
	}
	if b.stale[ruleSet] {
		b.hasRules, b.stale[ruleSet] = hasOutputRules(), false
	}
	if b.stale[policies] {
		b.hasPolicies, b.stale[policies] = hasOutputPolicies(), false
	}
	return !b.hasRules && !b.hasPolicies
}

// linkHeaderSize returns the size of a device's link-layer header, or -1 unless the device is known to need nothing
// else. Some tunnels, for example, take their destination from the packet's route.
func linkHeaderSize(frames, index int) int {
	kinds := []string{"device", "veth", "bridge", "bond", "team", "vlan", "macvlan", "tuntap", "wireguard"}
	link, err := netlink.LinkByIndex(index)
	if err != nil || !slices.Contains(kinds, link.Type()) {
		return -1
	}
	size, known := map[string]int{"ether": ethernetSize, "none": 0}[link.Attrs().EncapType]
	if !known || reservesMore(frames, link.Attrs(), size) {
		return -1
	}
	return size
}

// reservesMore reports whether a device's hard_header_len may exceed size, as for a VLAN that is tagged in software. A
// packet socket takes that for the offset of the IP header, and the packet would be segmented wrongly.
//
// The length shows only in the size of the largest frame (packet_snd in net/packet/af_packet.c). The frame that asks
// for it is never sent, because its checksum starts at an invalid offset.
func reservesMore(frames int, link *netlink.LinkAttrs, size int) bool {
	frame := make([]byte, vnetSize+size+min(link.MTU, math.MaxUint16)+1)
	frame[0] = unix.VIRTIO_NET_HDR_F_NEEDS_CSUM
	return !errors.Is(unix.Sendto(frames, frame, 0, &unix.SockaddrLinklayer{Ifindex: link.Index}), unix.EMSGSIZE)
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

// hasOutputRules reports whether a chain of nf_tables may have rules for outgoing IP packets. A chain without rules
// treats all packets like their pilots.
func hasOutputRules() bool {
	var c nftables.Conn
	chains, err := c.ListChains()
	if err != nil {
		return !errors.Is(err, unix.EINVAL) // which means that the kernel has no nf_tables
	}
	families := []nftables.TableFamily{nftables.TableFamilyINet, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}
	return slices.ContainsFunc(chains, func(chain *nftables.Chain) bool {
		if chain.Hooknum == nil || !slices.Contains(families, chain.Table.Family) ||
			*chain.Hooknum != unix.NF_INET_LOCAL_OUT && *chain.Hooknum != unix.NF_INET_POST_ROUTING {
			return false
		}
		rules, err := c.GetRules(chain.Table, chain)
		return err != nil || len(rules) > 0
	})
}

// hasOutputPolicies reports whether IPsec may have a policy for outgoing packets. A pilot does not show that if the
// device does the encryption.
func hasOutputPolicies() bool {
	const countAt = 12 // outcnt of struct xfrmu_spdinfo, after the flags and the header of XFRMA_SPD_INFO
	request := nl.NewNetlinkRequest(int(nl.XFRM_MSG_GETSPDINFO), 0)
	request.AddRawData(make([]byte, 4))
	replies, err := request.Execute(unix.NETLINK_XFRM, 0)
	return err != nil || len(replies) != 1 || len(replies[0]) < countAt+4 ||
		binary.NativeEndian.Uint32(replies[0][countAt:]) != 0
}
