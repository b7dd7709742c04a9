package steer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// The test packet stands for this many segments of this size.
const testSegments, testCut = 10, 1000

// inNewNetwork calls f on a thread that has a new network namespace.
func inNewNetwork(t *testing.T, f func() error) {
	t.Helper()
	testkit.NeedRoot(t, "it makes network namespaces")
	testkit.Must(t, sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		return f()
	}))
}

func shell(script string) error {
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}

// testPacket returns a packet with the given data, as a guest would send it.
func testPacket(from, to netip.Addr, data []byte) packet {
	f := flow{unix.IPPROTO_TCP, endpoint{to.As16(), 80}, endpoint{from.As16(), 4000}}
	p := wrap(f.Protocol, from, to, append(signal(f, flagAck|flagPush, 0).inner, data...))
	if p.cut = testCut; to.Is4() {
		p.all[6] = 0x40 // do not fragment
	}
	return p
}

// wireTap is a packet socket that sees what the devices of a namespace send.
type wireTap int

func openWireTap() (wireTap, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC,
		int(bits.ReverseBytes16(unix.ETH_P_ALL)))
	return wireTap(fd), err
}

// frames describes the TCP packets that were sent since the last call: each device, last byte of the destination's
// hardware address, source address and number of packets. Each device must have sent exactly data.
func (w wireTap) frames(data []byte) (string, error) {
	counts, carried := map[string]int{}, map[string][]byte{}
	for buffer := make([]byte, maxPacket); ; {
		n, name, err := unix.Recvfrom(int(w), buffer, 0)
		if errors.Is(err, unix.EAGAIN) {
			break
		} else if err != nil {
			return "", err
		}
		link, frame, next := name.(*unix.SockaddrLinklayer), buffer[:n], byte(0)
		if link.Hatype != unix.ARPHRD_NONE {
			frame, next = frame[ethernetSize:], frame[5]
		}
		p, ok := parse(frame)
		if !ok || p.flags()&(flagAck|flagReset) != flagAck || link.Pkttype != unix.PACKET_OUTGOING {
			continue
		}
		device, err := net.InterfaceByIndex(link.Ifindex)
		if err != nil {
			return "", err
		}
		key := fmt.Sprintf("%s %x %v", device.Name, next, p.from)
		header := slices.Clone(p.all[:len(p.all)-len(p.inner)])
		p.completeHeader()
		if p.finish(); !bytes.HasPrefix(p.all, header) || sum(p.inner, uint64(p.pseudo())) != 0xffff ||
			int(binary.BigEndian.Uint32(p.inner[4:])) != len(carried[key]) {
			return "", fmt.Errorf("%s: wrong header %x %x", key, header, p.inner[:20])
		}
		counts[key], carried[key] = counts[key]+1, append(carried[key], p.inner[20:]...)
		if last := len(carried[key]) == len(data); p.flags()&flagPush != 0 != last {
			return "", fmt.Errorf("%s: flags %#x after %d bytes", key, p.flags(), len(carried[key]))
		}
	}
	var all []string
	for key, count := range counts {
		if all = append(all, fmt.Sprintf("%s x%d", key, count)); !bytes.Equal(carried[key], data) {
			return "", fmt.Errorf("%s: wrong data, %d bytes", key, len(carried[key]))
		}
	}
	slices.Sort(all)
	return strings.Join(all, ", "), nil
}

// A large packet leaves as its segments would, after every change, and in two pieces wherever that is safe. In the
// scripts and results, A. and B. are the networks of the devices va and vb, and IP is ip or ip6.
func TestOffload(t *testing.T) {
	testkit.Program(t, "ip")
	testkit.Program(t, "nft")
	const (
		setup = `ip link set lo up
for d in va vb; do ip link add $d type veth peer ${d}2; ip link set $d up; ip link set ${d}2 up; done
ip addr add A.1/LEN dev va NODAD; ip neigh add A.9 dev va lladdr 2:0:0:0:0:a9
ip addr add B.1/LEN dev vb NODAD; ip neigh add B.9 dev vb lladdr 2:0:0:0:0:b9`
		through = "ip link set x up; ip route add A.9 dev x; ip neigh add A.9 dev x lladdr 2:0:0:0:0:c9"
		chain   = "nft add table inet t; nft 'add chain inet t c { type %s priority 0; }'"
		whole   = "va a9 A.1 x2"
		cut     = "va a9 A.1 x10"
	)
	type step struct{ script, want string }
	cases := map[string][]step{
		"neighbours": {{"ip neigh replace A.9 dev va lladdr 2:0:0:0:0:aa", "va aa A.1 x2"}, {"ip neigh del A.9 dev va", ""}},
		"routes": {{"ip route add A.9 via B.9", "vb b9 A.1 x2"}, {"ip route replace unreachable A.9", ""},
			{"ip route del A.9", whole}, {"ip link set va down", ""}},
		"rules": {{"ip route add A.9 via B.9 table 7; ip -V46 rule add to A.9 ipproto udp table 7", whole},
			{"ip -V46 rule add to A.9 table 7", "vb b9 A.1 x2"}},
		"bridge": {{"ip link add x type bridge; ip link set vb master x;" + through, "vb c9 A.1 x2, x c9 A.1 x2"},
			{"ip link set x alias changed", "vb c9 A.1 x2, x c9 A.1 x2"}},
		"macvlan": {{"ip link add x link vb type macvlan;" + through, "vb c9 A.1 x2, x c9 A.1 x2"}},
		"vxlan":   {{"ip link add x type vxlan id 1 dstport 4789 remote B.9;" + through, "x c9 A.1 x10"}},
		"local":   {{"ip addr add A.9 dev lo; ip route replace local A.9 dev lo table local", "lo 0 A.1 x10"}},
		"ipsec": {{"ip xfrm policy add dst A.9 dir in", whole}, {"ip xfrm policy add dst B.9 dir out", cut},
			{"ip xfrm policy add dst A.9 dir out tmpl proto esp", ""}, {"ip xfrm policy flush", whole}},
		"output": {{fmt.Sprintf(chain, "filter hook output"), whole}, {"nft add rule inet t c tcp dport 80 counter", cut},
			{"nft list ruleset | grep -q 'packets 10 '; nft add rule inet t c drop", ""}, {"nft flush ruleset", whole}},
		"policy":      {{strings.Replace(fmt.Sprintf(chain, "filter hook output"), "}", "policy drop; }", 1), ""}},
		"postrouting": {{fmt.Sprintf(chain, "filter hook postrouting") + "; nft add rule inet t c counter", cut}},
		"nat": {{fmt.Sprintf(chain, "nat hook postrouting") + "; nft add rule inet t c snat IP to A.7",
			"va a9 A.7 x10"}},
		"input": {{fmt.Sprintf(chain, "filter hook input") + "; nft add rule inet t c tcp dport 23 drop", whole},
			{"nft add rule inet t c ct state invalid drop", cut}},
	}
	for name, steps := range cases {
		forFamilies(t, name, func(w *offloadTest) error {
			for _, s := range append([]step{{setup, whole}}, steps...) {
				if err := w.check(s.script, s.want); err != nil {
					return err
				}
			}
			return nil
		})
	}
	forFamilies(t, "mtu", func(w *offloadTest) error {
		w.data, w.cut = bytes.Repeat(w.data, 2)[:testSegments*1400], 1400
		const halves = "va a9 A.1 x20"
		err := errors.Join(w.check(setup, whole), w.check("ip route add A.9 dev va mtu 1400", halves),
			w.check("ip route del A.9", whole))
		w.now = w.now.Add(2 * mtuTime)
		return errors.Join(err, w.check("ip link set va mtu 1400", halves))
	})
	forFamilies(t, "pilots", func(w *offloadTest) error {
		if err := w.check(setup, whole); err != nil {
			return err
		}
		for tries := 0; w.check("", "va a9 A.1 x1") != nil; tries++ { // new devices announce changes for a while
			if tries == 100 {
				return errors.New("each packet has a pilot")
			}
		}
		w.now = w.now.Add(2 * pathTime)
		err := w.check("", whole)
		w.data, w.cut = bytes.Repeat(w.data, 2)[:testSegments*1500], 1500 // larger segments need a new pilot, which does not fit
		return errors.Join(err, w.check("", "va a9 A.1 x20"))
	})
	forFamilies(t, "long-header", func(w *offloadTest) error { // veth has 4 bytes more than that size
		err := w.check(setup, whole)
		link, failed := netlink.LinkByName("va")
		if err = errors.Join(err, failed); err != nil {
			return err
		}
		more := reservesMore(w.c.offloader.frames, link.Attrs(), ethernetSize-4)
		for buffer := make([]byte, maxPacket); err == nil; {
			var n int
			if n, err = unix.Read(int(w.tap), buffer); !more || n >= link.Attrs().MTU {
				return fmt.Errorf("the longer header was found: %v; a frame of %d bytes was sent", more, n)
			}
		}
		return nil
	})
	forFamilies(t, "tun", func(w *offloadTest) error { // like WireGuard, it has no link-layer header
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		request, _ := unix.NewIfreq("x")
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		const route = "tc qdisc replace dev x root noqueue; ip link set x up; ip route add A.9 dev x"
		return errors.Join(w.check(setup, whole), unix.IoctlIfreq(fd, unix.TUNSETIFF, request),
			w.check(route, "x 0 A.1 x10"), // the kernel makes the segments
			unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4|unix.TUN_F_TSO6),
			w.check("ip link set x alias changed", "x 0 A.1 x2"))
	})
	forFamilies(t, "iptables-legacy", func(w *offloadTest) error {
		const getInfo, infoSize = 64, 84 // IPT_SO_GET_INFO, which creates the table, and its struct ipt_getinfo
		fd, level := w.c.six, unix.SOL_IPV6
		if w.to.Is4() {
			fd, level = w.c.four, unix.SOL_IP
		}
		if err := w.check(setup, whole); err != nil {
			return err
		}
		_, err := sys.Getsockopt(fd, level, getInfo, append([]byte("filter"), make([]byte, infoSize)...)[:infoSize])
		w.now = w.now.Add(2 * inspectTime)
		return errors.Join(err, w.check("", cut))
	})
}

type offloadTest struct {
	c        *capture
	tap      wireTap
	names    *strings.Replacer
	from, to netip.Addr
	data     []byte
	cut      uint16
	now      time.Time
}

// forFamilies runs f as a subtest for IPv4 and for IPv6, each in a new network namespace.
func forFamilies(t *testing.T, name string, f func(*offloadTest) error) {
	for family, names := range map[string]*strings.Replacer{
		"4": strings.NewReplacer("A.", "10.1.0.", "B.", "10.2.0.", "LEN", "24", "NODAD", "", "IP", "ip", "V46", "4"),
		"6": strings.NewReplacer("A.", "fd01::", "B.", "fd02::", "LEN", "64", "NODAD", "nodad", "IP", "ip6", "V46", "6"),
	} {
		t.Run(name+family, func(t *testing.T) {
			t.Parallel()
			w := &offloadTest{names: names, from: netip.MustParseAddr(names.Replace("A.1")), cut: testCut, now: time.Now(),
				to: netip.MustParseAddr(names.Replace("A.9")), data: bytes.Repeat([]byte("0123456"), 2000)[:testSegments*testCut-1]}
			inNewNetwork(t, func() (err error) {
				if w.c, err = newCapture(); err != nil {
					return err
				}
				defer w.c.close()
				if w.tap, err = openWireTap(); err != nil {
					return err
				}
				defer unix.Close(int(w.tap))
				return f(w)
			})
		})
	}
}

// check runs a script, sends one packet and compares the frames.
func (w *offloadTest) check(script, want string) error {
	script, want = w.names.Replace(script), w.names.Replace(want)
	p := testPacket(w.from, w.to, w.data)
	p.cut = w.cut
	err := shell(script)
	for _, name := range []string{"va", "vb", "x"} {
		_, _ = netlink.LinkByName(name) // this waits until the kernel has acted on a change of carrier
	}
	if err := errors.Join(err, w.c.transmit(p, w.now)); err != nil {
		return err
	}
	got, err := w.tap.frames(w.data)
	if err == nil && got != want {
		err = fmt.Errorf("sent %q, want %q", got, want)
	}
	if err != nil {
		return fmt.Errorf("after %q: %w", script, err)
	}
	return nil
}
