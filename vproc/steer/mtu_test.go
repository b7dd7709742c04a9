package steer

import (
	"bytes"
	"errors"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// Segments that exceed the owner's MTU are split, before and after it has learned that MTU.
func TestSegmentsFitMTU(t *testing.T) {
	testkit.Program(t, "ip")
	inNewNetwork(t, func() error {
		err := shell(`ip link add va type veth peer vb; ip link set va up; ip link set vb up
ip addr add 10.1.0.1/24 dev va; ip neigh add 10.1.0.9 dev va lladdr 2:0:0:0:0:a9
ip addr add fd00::1/64 dev va nodad; ip neigh add fd00::9 dev va lladdr 2:0:0:0:0:a9`)
		tap, failed := openWireTap()
		defer unix.Close(int(tap))
		c, lacking := newCapture()
		defer c.close()
		if err = errors.Join(err, failed, lacking); err != nil {
			return err
		}
		data := bytes.Repeat([]byte("0123456"), 2500)
		for _, network := range []string{"10.1.0.", "fd00::"} {
			for _, cut := range []uint16{8940, 8940, 0} {
				p := testPacket(netip.MustParseAddr(network+"1"), netip.MustParseAddr(network+"9"), data)
				if p.cut = cut; cut == 0 {
					p.setChecksum()
				}
				err := c.transmit(p, time.Now())
				if sent, failed := tap.frames(data); sent == "" || err != nil || failed != nil {
					t.Errorf("network %s, segments of %d bytes: sent %q: %v", network, cut, sent, errors.Join(err, failed))
				}
			}
		}
		return nil
	})
}
