package drbd

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Of include/linux/drbd_genl.h and drbd.h.
const (
	commandConnect = 10
	noError        = 101
	headerSize     = 8 // struct drbd_genlmsghdr: a minor, and the result

	attrContext  = 2
	attrResource = 2
	attrOwn      = 3
	attrPeer     = 4

	attrNet         = 5
	attrSecret      = 1
	attrHash        = 2
	attrProtocol    = 6
	attrConnectTime = 7  // s
	attrPingTime    = 9  // s
	attrAnswerTime  = 10 // 0.1 s
	attrBuffers     = 14 // pages
	attrCheckTime   = 34 // 0.1 s

	protocolC = 3
)

// Connect has a device that is StandAlone look for its peer from now on, which must know the same secret, of less than
// 64 bytes. The two listen until they have met. If they refuse each other, they are StandAlone again.
func (d Device) Connect(ctx context.Context, own, peer netip.AddrPort, secret string) error {
	// Set here, because an earlier version may have attached the disk.
	if err := setup(ctx, []string{"disk-options", d.minor(), minResyncRate}); err != nil {
		return err
	}
	attrs := netlink.NewAttributeEncoder()
	attrs.Nested(attrContext, func(a *netlink.AttributeEncoder) error {
		a.String(attrResource, d.resource())
		a.Bytes(attrOwn, sockaddr(own))
		a.Bytes(attrPeer, sockaddr(peer))
		return nil
	})
	attrs.Nested(attrNet, func(a *netlink.AttributeEncoder) error {
		a.String(attrSecret, secret)
		a.String(attrHash, "sha256")
		a.Uint32(attrProtocol, protocolC)
		a.Uint32(attrConnectTime, 2)
		a.Uint32(attrPingTime, 2)
		a.Uint32(attrAnswerTime, 30) // a busy peer is not to be outdated; of a dead one the membership tells
		a.Uint32(attrBuffers, 8192)
		a.Uint32(attrCheckTime, 3)
		return nil
	})
	b, err := attrs.Encode()
	if err == nil {
		err = request(commandConnect, b)
	}
	if err != nil {
		return fmt.Errorf("connect %s to %s: %w", d.Path(), peer, err)
	}
	return nil
}

// request gives the kernel a command for a resource.
func request(command uint8, attrs []byte) error {
	c, err := genetlink.Dial(nil)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	if err := c.SetDeadline(time.Now().Add(commandTime)); err != nil {
		return err
	}
	family, err := c.GetFamily("drbd")
	if err != nil {
		return err
	}
	noMinor := [headerSize]byte{0xff, 0xff, 0xff, 0xff}
	replies, err := c.Execute(genetlink.Message{Header: genetlink.Header{Command: command, Version: family.Version},
		Data: slices.Concat(noMinor[:], attrs)}, family.ID, netlink.Request)
	if err != nil {
		return err
	} else if len(replies) != 1 || len(replies[0].Data) < headerSize {
		return unix.EBADMSG
	}
	// What lies between is a change of state that has succeeded.
	if result := int32(binary.NativeEndian.Uint32(replies[0].Data[4:])); result <= 0 || result > noError {
		return fmt.Errorf("DRBD error %d (see linux/drbd.h)", result)
	}
	return nil
}

// sockaddr is a struct sockaddr_in, or sockaddr_in6.
func sockaddr(at netip.AddrPort) []byte {
	family, size, offset := uint16(unix.AF_INET6), unix.SizeofSockaddrInet6, 8
	if at.Addr().Is4() {
		family, size, offset = unix.AF_INET, unix.SizeofSockaddrInet4, 4
	}
	b := make([]byte, size)
	binary.NativeEndian.PutUint16(b, family)
	binary.BigEndian.PutUint16(b[2:], at.Port())
	copy(b[offset:], at.Addr().AsSlice())
	return b
}
