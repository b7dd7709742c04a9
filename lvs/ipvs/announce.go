package ipvs

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// The sync protocol, version 1; see net/netfilter/ipvs/ip_vs_sync.c and linux/ip_vs.h.
const (
	syncPort, syncVersion = 8848, 1
	typeIPv6              = 1      // STYPE_F_INET6
	flagsDirect           = 0x0083 // IP_VS_CONN_F_DROUTE and IP_VS_CONN_F_NOOUTPUT
	stateEstablished      = 1      // IP_VS_TCP_S_ESTABLISHED

	// recordsPerMessage keeps a message of IPv6 records below the smallest MTU of IPv6.
	recordsPerMessage = 16
	// messagesPerBurst fit into the socket of a sync daemon. Each burst is followed by burstPause.
	messagesPerBurst, burstPause = 32, 2 * time.Millisecond
)

// Connection is a TCP connection with direct routing. All addresses have the same IP version.
type Connection struct {
	Client, Virtual netip.AddrPort
	Server          netip.Addr
}

// Channel is where the sync daemons of a cluster listen.
type Channel struct {
	Link   string
	SyncID uint8 // tells the clusters of one Link apart
	IPv6   bool  // Link has no IPv4 address, so the daemons need an IPv6 group
}

// Announce tells all backups, and a director with Role.Listens, which server has each connection. An entry with
// another server is replaced (ip_vs_proc_conn). Messages may be lost. This kernel need not have IPVS.
func (ch Channel) Announce(ctx context.Context, all []Connection) error {
	fd, group, err := ch.open()
	if err != nil {
		return fmt.Errorf("IPVS: announce connections on %s: %w", ch.Link, err)
	}
	defer func() { _ = unix.Close(fd) }()
	sent := 0
	for some := range slices.Chunk(all, recordsPerMessage) {
		if err := unix.Sendto(fd, syncMessage(ch.SyncID, some), unix.MSG_DONTWAIT, group); err != nil &&
			!errors.Is(err, unix.EAGAIN) {
			return fmt.Errorf("IPVS: announce connections on %s: %w", ch.Link, err)
		}
		if sent++; sent%messagesPerBurst == 0 && retry.Pause(ctx, burstPause) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// open returns a socket that sends on the link, and the address of the group.
func (ch Channel) open() (fd int, group unix.Sockaddr, err error) {
	link, err := net.InterfaceByName(ch.Link)
	if err != nil {
		return -1, nil, err
	}
	family := unix.AF_INET
	group = &unix.SockaddrInet4{Addr: netip.MustParseAddr(syncGroup4).As4(), Port: syncPort}
	if ch.IPv6 {
		family = unix.AF_INET6
		group = &unix.SockaddrInet6{Addr: netip.MustParseAddr(syncGroup6).As16(), Port: syncPort,
			ZoneId: uint32(link.Index)}
	}
	if fd, err = unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0); err != nil {
		return -1, nil, err
	}
	if err := unix.BindToDevice(fd, ch.Link); err != nil {
		return -1, nil, errors.Join(err, unix.Close(fd))
	}
	return fd, group, nil
}

// syncMessage encodes a struct ip_vs_sync_mesg with a struct ip_vs_sync_v4 or ip_vs_sync_v6 for each connection.
func syncMessage(syncID uint8, all []Connection) []byte {
	b := []byte{0, syncID, 0, 0, uint8(len(all)), syncVersion, 0, 0}
	for _, c := range all {
		record := struct {
			Type, Protocol                             uint8
			Size                                       uint16
			Flags                                      uint32
			State, ClientPort, VirtualPort, ServerPort uint16
			Mark, Timeout                              uint32 // a timeout of 0 selects that of the state
		}{Protocol: unix.IPPROTO_TCP, Flags: flagsDirect, State: stateEstablished, ClientPort: c.Client.Port(),
			VirtualPort: c.Virtual.Port(), ServerPort: c.Virtual.Port()}
		addresses := slices.Concat(c.Client.Addr().AsSlice(), c.Virtual.Addr().AsSlice(), c.Server.AsSlice())
		if record.Size = uint16(binary.Size(record) + len(addresses)); c.Server.Is6() {
			record.Type = typeIPv6
		}
		b, _ = binary.Append(b, binary.BigEndian, record) // it has a fixed size
		b = append(b, addresses...)
	}
	binary.BigEndian.PutUint16(b[2:], uint16(len(b)))
	return b
}
