package steer

import (
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"ssi/vproc/socket"
)

// A guest sends segments as large as its peer accepts, because it does not know the owner's devices. The owner splits
// those that exceed its MTU for the peer.

const (
	// mtuTime is how long the MTUs of peers are remembered.
	mtuTime = 10 * time.Second
	// maxMTUs is how many are remembered.
	maxMTUs = 4096
)

// mtuCache has the MTUs for the peers to which a segment was too large. The zero value is empty.
type mtuCache struct {
	mtus   map[netip.Addr]int
	expiry time.Time
}

// fit reduces the segment size of a packet that stands for several segments.
func (c *mtuCache) fit(p packet, now time.Time) packet {
	if len(c.mtus) == 0 || p.segmentCount() == 0 {
		return p
	} else if now.After(c.expiry) {
		clear(c.mtus)
	}
	if room := c.mtus[p.to] - p.headerSize(); room > 0 && room < int(p.cut) {
		p.cut = uint16(room)
	}
	return p
}

// learn returns the MTU for a peer, or 0, after a segment of some size was too large.
func (c *mtuCache) learn(peer netip.Addr, size int, now time.Time) int {
	if c.mtus == nil || now.After(c.expiry) || len(c.mtus) >= maxMTUs {
		c.mtus, c.expiry = map[netip.Addr]int{}, now.Add(mtuTime)
	}
	if mtu := c.mtus[peer]; mtu == 0 || mtu >= size {
		c.mtus[peer] = pathMTU(peer)
	}
	return c.mtus[peer]
}

// pathMTU asks the kernel, and returns 0 if there is no route.
func pathMTU(peer netip.Addr) int {
	family, level, name := unix.AF_INET6, unix.SOL_IPV6, unix.IPV6_MTU
	if peer.Is4() {
		family, level, name = unix.AF_INET, unix.SOL_IP, unix.IP_MTU
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0
	}
	defer func() { _ = unix.Close(fd) }()
	_ = unix.Connect(fd, socket.SockaddrOf(netip.AddrPortFrom(peer, 1))) // sends nothing
	mtu, _ := unix.GetsockoptInt(fd, level, name)
	return mtu
}

// sendSegment sends a TCP segment, in pieces if it is too large.
func (c *capture) sendSegment(p packet, now time.Time) {
	if !errors.Is(c.write(p), unix.EMSGSIZE) {
		return
	}
	if room := c.mtus.learn(p.to, len(p.all), now) - p.headerSize(); room > 0 {
		p.cut = uint16(room)
		p.segments(c.send)
	}
}
