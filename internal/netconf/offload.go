package netconf

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Large receive offload (LRO) merges TCP segments in the network card, and loses their checksums and boundaries. Linux
// turns it off on a router or a bridge, but not for IPVS or for the raw sockets that forward the connections of
// migrated processes. The kernel's generic receive offload replaces it.
const featureLRO = "rx-lro"

// features sends a request of Documentation/networking/ethtool-netlink.rst for a link. It returns the reply.
func features(command uint8, link string, encode func(*netlink.AttributeEncoder)) ([]genetlink.Message, error) {
	e := netlink.NewAttributeEncoder()
	e.Nested(unix.ETHTOOL_A_FEATURES_HEADER, func(header *netlink.AttributeEncoder) error {
		header.String(unix.ETHTOOL_A_HEADER_DEV_NAME, link)
		return nil
	})
	encode(e)
	data, err := e.Encode()
	if err != nil {
		return nil, err
	}
	conn, err := genetlink.Dial(nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.SetDeadline(time.Now().Add(netlinkTimeout)); err != nil {
		return nil, err
	}
	family, err := conn.GetFamily(unix.ETHTOOL_GENL_NAME)
	if err != nil {
		return nil, err
	}
	return conn.Execute(genetlink.Message{Header: genetlink.Header{Command: command, Version: family.Version},
		Data: data}, family.ID, netlink.Request)
}

// activeFeatures returns the names of the offloads that a link uses.
func activeFeatures(link string) (names []string, err error) {
	replies, err := features(unix.ETHTOOL_MSG_FEATURES_GET, link, func(*netlink.AttributeEncoder) {})
	if err != nil || len(replies) == 0 {
		return nil, err
	}
	values := [][]byte{replies[0].Data}
	for _, kind := range []uint16{unix.ETHTOOL_A_FEATURES_ACTIVE, unix.ETHTOOL_A_BITSET_BITS,
		unix.ETHTOOL_A_BITSET_BITS_BIT, unix.ETHTOOL_A_BITSET_BIT_NAME} {
		d, err := netlink.NewAttributeDecoder(slices.Concat(values...))
		if err != nil {
			return nil, err
		}
		for values = nil; d.Next(); {
			if d.Type() == kind {
				values = append(values, d.Bytes())
			}
		}
	}
	for _, name := range values {
		names = append(names, unix.ByteSliceToString(name))
	}
	return names, nil
}

// usesLRO reports false if the kernel cannot tell.
func usesLRO(link string) bool {
	active, _ := activeFeatures(link) // the link is gone, or there is no CONFIG_ETHTOOL_NETLINK
	return slices.Contains(active, featureLRO)
}

// LinksWithLRO returns the interfaces that are up and use large receive offload.
func LinksWithLRO() (names []string, err error) {
	all, err := net.Interfaces()
	for _, link := range all {
		if link.Flags&net.FlagUp != 0 && usesLRO(link.Name) {
			names = append(names, link.Name)
		}
	}
	return names, err
}

// disableLRO is called while the link is down, because some drivers reset the card for it.
func disableLRO(link string) error {
	if !usesLRO(link) {
		return nil
	}
	_, err := features(unix.ETHTOOL_MSG_FEATURES_SET, link, func(e *netlink.AttributeEncoder) {
		e.Nested(unix.ETHTOOL_A_FEATURES_WANTED, func(set *netlink.AttributeEncoder) error {
			set.Nested(unix.ETHTOOL_A_BITSET_BITS, func(bits *netlink.AttributeEncoder) error {
				bits.Nested(unix.ETHTOOL_A_BITSET_BITS_BIT, func(bit *netlink.AttributeEncoder) error {
					bit.String(unix.ETHTOOL_A_BITSET_BIT_NAME, featureLRO) // off, because it has no value
					return nil
				})
				return nil
			})
			return nil
		})
	})
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return fmt.Errorf("turn off large receive offload: %w", err)
	}
	return nil
}
