package socket

import (
	"slices"

	"golang.org/x/sys/unix"
)

// The table covers the options that getsockopt(2) can read at the levels SOL_SOCKET, IP, IPV6, TCP and UDP;
// TestEveryOption in package steer compares it with the running kernel. It omits statistics, and second names of one
// setting. It also has the options of LowLevel sockets. See checkHidden for state that cannot be read.

// Options that package unix lacks: asm-generic/socket.h and linux/tcp.h.
const soRcvPriority, tcpRTOMaxMS, tcpRTOMinUS, tcpDelackMaxUS = 82, 44, 45, 46

// filterOption is the Option.Name of a socket's classic BPF program. The kernel knows no such option, so a release
// that cannot restore filters refuses it.
const filterOption = -unix.SO_ATTACH_FILTER

// class is a set of kinds of sockets.
type class uint8

const (
	classUnix class = 1 << iota
	classUDP
	classIdle // TCP without a connection
	classConnection
	classRaw // together with classUDP, which alone also stands for a ping socket
	classNetlink
	classPacket

	classTCP = classIdle | classConnection
	classIP  = classUDP | classTCP
	classAll = classUnix | classIP | classNetlink | classPacket
)

// optionGroup is some options of one level.
type optionGroup struct {
	level int
	class class
	names []int

	always  bool   // they are described with any value; release e6d5524d expects that of its options
	usual   int    // the value on a new socket
	refusal string // why another value prevents migration
}

// optionTable has the options in the order in which they are set.
var optionTable = [...]optionGroup{
	{level: unix.SOL_IP, class: classIP, always: true, names: []int{unix.IP_TOS, unix.IP_PKTINFO, unix.IP_RECVERR,
		unix.IP_RECVTOS, unix.IP_RECVTTL, unix.IP_RECVORIGDSTADDR, unix.IP_MTU_DISCOVER, unix.IP_TTL,
		unix.IP_MULTICAST_LOOP, unix.IP_FREEBIND, unix.IP_TRANSPARENT}},
	{level: unix.SOL_IP, class: classUDP, always: true, names: []int{unix.IP_MULTICAST_TTL}},
	{level: unix.SOL_IPV6, class: classIP, always: true, names: []int{unix.IPV6_V6ONLY, unix.IPV6_TCLASS,
		unix.IPV6_RECVPKTINFO, unix.IPV6_RECVERR, unix.IPV6_RECVTCLASS, unix.IPV6_RECVHOPLIMIT,
		unix.IPV6_MTU_DISCOVER, unix.IPV6_UNICAST_HOPS}},
	{level: unix.SOL_TCP, class: classTCP, always: true, names: []int{unix.TCP_NODELAY, unix.TCP_CORK,
		unix.TCP_KEEPIDLE, unix.TCP_KEEPINTVL, unix.TCP_KEEPCNT, unix.TCP_USER_TIMEOUT, unix.TCP_DEFER_ACCEPT,
		unix.TCP_NOTSENT_LOWAT, unix.TCP_LINGER2, unix.TCP_INQ, unix.TCP_CONGESTION}},
	{level: unix.SOL_SOCKET, class: classAll, always: true, names: []int{unix.SO_REUSEADDR, unix.SO_REUSEPORT,
		unix.SO_KEEPALIVE, unix.SO_BROADCAST, unix.SO_LINGER, unix.SO_OOBINLINE, unix.SO_PRIORITY, unix.SO_RCVLOWAT,
		unix.SO_RCVTIMEO, unix.SO_SNDTIMEO, unix.SO_TIMESTAMP, unix.SO_TIMESTAMPNS, unix.SO_PASSCRED,
		unix.SO_PEEK_OFF, unix.SO_ZEROCOPY, unix.SO_SNDBUF, unix.SO_RCVBUF, unix.SO_BUF_LOCK}},

	// SO_TIMESTAMPING selects the old format, and the three options after it select the new one.
	{level: unix.SOL_SOCKET, class: classAll, names: []int{unix.SO_TIMESTAMPING, unix.SO_TIMESTAMPING_NEW,
		unix.SO_TIMESTAMP_NEW, unix.SO_TIMESTAMPNS_NEW, unix.SO_DEBUG, unix.SO_DONTROUTE, unix.SO_NO_CHECK,
		unix.SO_MARK, unix.SO_RXQ_OVFL, unix.SO_WIFI_STATUS, unix.SO_NOFCS, unix.SO_SELECT_ERR_QUEUE,
		unix.SO_BUSY_POLL, unix.SO_PREFER_BUSY_POLL, unix.SO_TXTIME, unix.SO_RESERVE_MEM, unix.SO_RCVMARK,
		soRcvPriority}},
	{level: unix.SOL_SOCKET, class: classAll, usual: -1, names: []int{unix.SO_MAX_PACING_RATE}},
	{level: unix.SOL_SOCKET, class: classAll &^ classConnection, usual: -1, names: []int{unix.SO_INCOMING_CPU}},
	{level: unix.SOL_SOCKET, class: classTCP, usual: 1, names: []int{unix.SO_TXREHASH}},
	{level: unix.SOL_SOCKET, class: classUnix, usual: 1, names: []int{unix.SO_PASSRIGHTS}},
	{level: unix.SOL_SOCKET, class: classAll &^ classIP, names: []int{unix.SO_PASSSEC, unix.SO_PASSPIDFD,
		unix.SO_LOCK_FILTER}},
	{level: unix.SOL_SOCKET, class: classIP, usual: empty, names: []int{unix.SO_BINDTODEVICE}}, // see CheckDevice

	{level: unix.SOL_IP, class: classIP, names: []int{unix.IP_RECVOPTS, unix.IP_RETOPTS, unix.IP_PASSSEC,
		unix.IP_MINTTL, unix.IP_CHECKSUM, unix.IP_BIND_ADDRESS_NO_PORT, unix.IP_RECVFRAGSIZE, unix.IP_RECVERR_RFC4884,
		unix.IP_LOCAL_PORT_RANGE}},
	{level: unix.SOL_IP, class: classIP, always: true, names: []int{unix.IP_MULTICAST_ALL}}, // depends on the family

	{level: unix.SOL_IPV6, class: classIP, names: []int{unix.IPV6_2292PKTINFO, unix.IPV6_2292HOPOPTS,
		unix.IPV6_2292DSTOPTS, unix.IPV6_2292RTHDR, unix.IPV6_2292HOPLIMIT, ipv6FlowInfo, ipv6RouterAlertIsolate,
		ipv6RecvErrRFC4884, unix.IPV6_RECVHOPOPTS, unix.IPV6_RECVRTHDR, unix.IPV6_RECVDSTOPTS, unix.IPV6_RECVPATHMTU,
		unix.IPV6_DONTFRAG, unix.IPV6_MINHOPCOUNT, unix.IPV6_RECVORIGDSTADDR, unix.IPV6_RECVFRAGSIZE}},
	{level: unix.SOL_IPV6, class: classIP, usual: 1, names: []int{unix.IPV6_MULTICAST_LOOP, unix.IPV6_MULTICAST_ALL,
		unix.IPV6_AUTOFLOWLABEL}},
	{level: unix.SOL_IPV6, class: classUDP, usual: 1, names: []int{unix.IPV6_MULTICAST_HOPS}},
	{level: unix.SOL_IPV6, class: classIP, usual: defaultPreferences, names: []int{unix.IPV6_ADDR_PREFERENCES}},

	// TCP_WINDOW_CLAMP follows SO_RCVBUF and SO_RCVLOWAT, which change it.
	{level: unix.SOL_TCP, class: classTCP, names: []int{unix.TCP_WINDOW_CLAMP, unix.TCP_THIN_LINEAR_TIMEOUTS,
		unix.TCP_SAVE_SYN, unix.TCP_FASTOPEN_NO_COOKIE, unix.TCP_TX_DELAY}},
	{level: unix.SOL_TCP, class: classIdle, names: []int{unix.TCP_FASTOPEN, unix.TCP_FASTOPEN_CONNECT}},
	{level: unix.SOL_TCP, class: classIdle, usual: defaultMSS, names: []int{unix.TCP_MAXSEG}},
	{level: unix.SOL_TCP, class: classTCP, usual: 6, names: []int{unix.TCP_SYNCNT}},
	{level: unix.SOL_TCP, class: classTCP, usual: 120000, names: []int{tcpRTOMaxMS}},
	{level: unix.SOL_TCP, class: classTCP, usual: 200000, names: []int{tcpRTOMinUS, tcpDelackMaxUS}},

	{level: unix.SOL_UDP, class: classUDP, names: []int{unix.UDP_CORK, unix.UDP_NO_CHECK6_TX, unix.UDP_NO_CHECK6_RX,
		unix.UDP_SEGMENT, unix.UDP_GRO}},

	// Their usual values depend on the protocol. The option 1 of SOL_RAW is ICMP_FILTER.
	{level: unix.SOL_IP, class: classRaw, always: true, names: []int{unix.IP_HDRINCL, unix.IP_NODEFRAG}},
	{level: unix.SOL_IPV6, class: classRaw, always: true, names: []int{unix.IPV6_HDRINCL, unix.IPV6_CHECKSUM,
		unix.IPV6_FREEBIND, unix.IPV6_TRANSPARENT}},
	{level: unix.SOL_RAW, class: classRaw, names: []int{1}},
	{level: unix.SOL_ICMPV6, class: classRaw, names: []int{unix.ICMPV6_FILTER}},
	{level: unix.SOL_NETLINK, class: classNetlink, names: []int{unix.NETLINK_PKTINFO, unix.NETLINK_BROADCAST_ERROR,
		unix.NETLINK_NO_ENOBUFS, unix.NETLINK_LISTEN_ALL_NSID, unix.NETLINK_CAP_ACK, unix.NETLINK_EXT_ACK,
		unix.NETLINK_GET_STRICT_CHK}},
	{level: unix.SOL_PACKET, class: classPacket, names: []int{unix.PACKET_COPY_THRESH, unix.PACKET_AUXDATA,
		unix.PACKET_ORIGDEV, unix.PACKET_VERSION, unix.PACKET_RESERVE, unix.PACKET_LOSS, unix.PACKET_VNET_HDR,
		unix.PACKET_VNET_HDR_SZ, unix.PACKET_TIMESTAMP, unix.PACKET_TX_HAS_OFF, unix.PACKET_QDISC_BYPASS,
		unix.PACKET_IGNORE_OUTGOING}},

	{level: unix.SOL_IP, class: classRaw, names: []int{unix.IP_ROUTER_ALERT}, refusal: routerAlerts},
	{level: unix.SOL_IPV6, class: classRaw, names: []int{unix.IPV6_ROUTER_ALERT}, refusal: routerAlerts},
	{level: unix.SOL_IP, class: classIP, names: []int{unix.IP_UNICAST_IF}, refusal: onInterface},
	{level: unix.SOL_IP, class: classUDP, names: []int{unix.IP_MULTICAST_IF}, refusal: onInterface},
	{level: unix.SOL_IPV6, class: classIP, names: []int{unix.IPV6_UNICAST_IF}, refusal: onInterface},
	{level: unix.SOL_IPV6, class: classUDP, names: []int{unix.IPV6_MULTICAST_IF}, refusal: onInterface},
	{level: unix.SOL_SOCKET, class: classIP, names: []int{unix.SO_LOCK_FILTER}, refusal: "has a locked filter"},
	{level: unix.SOL_IP, class: classIP, usual: empty, names: []int{unix.IP_OPTIONS}, refusal: "sends IP options"},
	{level: unix.SOL_IPV6, class: classIP, names: []int{unix.IPV6_HOPOPTS, unix.IPV6_RTHDRDSTOPTS, unix.IPV6_RTHDR,
		unix.IPV6_DSTOPTS}, refusal: "sends IPv6 extension headers"},
	{level: unix.SOL_IPV6, class: classIP, names: []int{ipv6FlowInfoSend}, refusal: "sets IPv6 flow labels"},
	{level: unix.SOL_TCP, class: classTCP, names: []int{unix.TCP_REPAIR}, refusal: "is in repair mode"},
	{level: unix.SOL_TCP, class: classConnection, names: []int{unix.TCP_FASTOPEN_CONNECT},
		refusal: "was connected with TCP_FASTOPEN_CONNECT"},
	{level: unix.SOL_UDP, class: classUDP, names: []int{unix.UDP_ENCAP}, refusal: "carries a tunnel (UDP_ENCAP)"},
}

const onInterface, routerAlerts = "is bound to an interface", "intercepts the packets that this node forwards"

// empty is the usual value of an option that has no bytes on a new socket.
const empty = -2

// From linux/in6.h and net/tcp.h.
const (
	ipv6FlowInfo, ipv6RouterAlertIsolate, ipv6RecvErrRFC4884, ipv6FlowInfoSend = 11, 30, 31, 33

	defaultPreferences = 0x500 // IPV6_PREFER_SRC_PUBTMP_DEFAULT | IPV6_PREFER_SRC_HOME
	defaultMSS         = 536
)

// isUsual reports whether an option of the group has the value of a new socket.
func (g optionGroup) isUsual(value []byte) bool {
	if g.usual == empty {
		return len(value) == 0
	} else if g.usual > 0 {
		return numberOf(value) == g.usual
	}
	return !slices.ContainsFunc(value, func(b byte) bool { return b != byte(g.usual) })
}
