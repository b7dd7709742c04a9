package netconf

import (
	"errors"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"ssi/internal/testkit"
)

// ipv6Pair connects eth0 (fd00::1) to far0 (fd00::2) in another namespace, whose kernel checks our frames.
type ipv6Pair struct {
	*testing.T
	far  *elsewhere
	link *net.Interface
}

func newIPv6Pair(t *testing.T) ipv6Pair {
	testkit.Program(t, "ip")
	p := ipv6Pair{T: t, far: newElsewhere(t)}
	cable(t, "eth0", "far0", p.far)
	p.here("ip link set lo up; ip link set eth0 up; ip addr add fd00::1/64 dev eth0 nodad")
	p.there("ip addr add fd00::2/64 dev far0 nodad")
	var err error
	p.link, err = net.InterfaceByName("eth0")
	testkit.Must(t, err)
	testkit.Eventually(t, "IPv6 on both ends", func() bool {
		return !strings.Contains(p.here("ip addr show eth0")+p.there("ip addr show far0"), "tentative") &&
			strings.Contains(p.there("ip addr show far0"), "fe80")
	})
	return p
}

func (p ipv6Pair) here(script string) string {
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		p.Errorf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func (p ipv6Pair) there(script string) (out string) {
	p.far.do(func() { out = p.here(script) })
	return out
}

// reaches connects from the other namespace to a listener on addr.
func (p ipv6Pair) reaches(addr netip.Addr, limit time.Duration) (err error) {
	l, err := net.Listen("tcp6", ":0")
	testkit.Must(p, err)
	defer l.Close()
	p.far.do(func() {
		var c net.Conn
		if c, err = net.DialTimeout("tcp", netip.AddrPortFrom(addr, uint16(l.Addr().(*net.TCPAddr).Port)).String(), limit); err == nil {
			err = c.Close()
		}
	})
	return err
}

func TestFloatingIPv6(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	p, wanted := newIPv6Pair(t), netip.MustParsePrefix("fd00::3/64")
	p.there("ip addr add fd00::3/128 dev far0 nodad")
	testkit.Eventually(t, "the other machine to defend its address", func() bool {
		return errors.Is(Unused(t.Context(), p.link, wanted.Addr()), errTaken)
	})
	if err := TakeFloating(t.Context(), wanted); !errors.Is(err, errTaken) {
		t.Errorf("an address that another machine uses: %v", err)
	}
	p.there("ip addr del fd00::3/128 dev far0; ip neigh replace fd00::3 lladdr 02:00:00:00:00:09 nud reachable dev far0")
	testkit.Must(t, TakeFloating(t.Context(), wanted))
	if entry := p.there("ip neigh show fd00::3"); !strings.Contains(entry, p.link.HardwareAddr.String()) {
		t.Errorf("the neighbour has not learned the new place: %s", entry)
	}
	testkit.Must(t, p.reaches(wanted.Addr(), testkit.Patience))
	if route := p.here("ip route get fd00::2"); !strings.Contains(route, "src fd00::1 ") {
		t.Errorf("other connections would use the service's address: %s", route)
	}
	if links, err := AddressLinks(); err != nil || !links[wanted.Addr()] {
		t.Errorf("got %v, %v", links, err)
	}
	testkit.Must(t, errors.Join(DropFloating(wanted.Addr()), DropFloating(netip.MustParseAddr("fd00::1"))))
	if addrs := p.here("ip addr show eth0"); strings.Contains(addrs, "fd00::3") || !strings.Contains(addrs, "fd00::1") {
		t.Errorf("after the release: %s", addrs)
	}
}

func TestVirtualIPv6(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	p, vip := newIPv6Pair(t), netip.MustParseAddr("fd00::50")
	p.here("ip addr add fd01::9/128 dev lo")
	testkit.Must(t, Accept([]netip.Addr{vip}, 0))
	testkit.Must(t, Unused(t.Context(), p.link, vip))
	var leased atomic.Bool
	r, err := Respond(p.link, vip, leased.Load)
	testkit.Must(t, err)
	defer r.Close()
	if p.reaches(vip, 300*time.Millisecond) == nil {
		t.Error("the address is reachable without the lease")
	}
	leased.Store(true)
	p.there("ip neigh flush dev far0")
	testkit.Must(t, p.reaches(vip, testkit.Patience))

	p.there("ip addr add fd00::50/64 dev far0")
	testkit.Eventually(t, "another machine's duplicate address detection to fail", func() bool {
		return strings.Contains(p.there("ip addr show far0"), "dadfailed")
	})
	testkit.Must(t, r.Rival())
	p.there("ip addr del fd00::50/64 dev far0; ip addr add fd00::50/64 dev far0 nodad")
	testkit.Eventually(t, "the rival to be noticed", func() bool {
		r.send(r.socket.probe()) // as every rivalTime
		return errors.Is(r.Rival(), errTaken)
	})

	testkit.Must(t, Accept([]netip.Addr{vip}, time.Millisecond))
	testkit.Eventually(t, "the address to expire", func() bool { return !strings.Contains(p.here("ip addr show lo"), "fd00::50") })
	testkit.Must(t, errors.Join(Accept([]netip.Addr{vip}, 0), Accept(nil, 0)))
	if addrs := p.here("ip addr show lo"); strings.Contains(addrs, "fd00::50") || !strings.Contains(addrs, "fd01::9") {
		t.Errorf("after the removal: %s", addrs)
	}
}

func FuzzNeighborFrames(f *testing.F) {
	mac := net.HardwareAddr{2, 0, 0, 0, 0, 1}
	protocols := []neighborProtocol{arp{mac, netip.MustParseAddr("10.0.0.50")}, ndp{mac, netip.MustParseAddr("fd00::50")}}
	for _, p := range protocols {
		f.Add(p.probe())
		f.Add(p.announcement())
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		for _, p := range protocols {
			if kind, _ := p.classify(frame); kind == asking || kind == probing {
				if kind, _ := p.classify(p.answer(frame)); kind != claiming {
					t.Errorf("%s: the answer is of kind %d", p, kind)
				}
			}
		}
	})
}
