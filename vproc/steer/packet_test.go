package steer

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/quick"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/resume"
)

func at(text string) endpoint { return endpointOf(netip.MustParseAddrPort(text)) }

// The sum is that of RFC 1071, word by word.
func TestSum(t *testing.T) {
	if err := quick.Check(func(b []byte, first uint16, full bool) bool {
		if full { // each addition carries
			b = bytes.Repeat([]byte{0xff}, len(b))
		}
		want := uint32(first)
		for word := range slices.Chunk(b, 2) {
			want += uint32(binary.BigEndian.Uint16(append(word[:len(word):len(word)], 0)))
			want = want>>16 + want&0xffff
		}
		return sum(b, uint64(first)) == uint16(want)
	}, &quick.Config{MaxCount: 2000}); err != nil {
		t.Error(err)
	}
}

// Only what the kernel has left undone is done: damage on the wire must show at the socket.
func TestFinish(t *testing.T) {
	for _, ends := range [][2]string{{"10.0.0.1:80", "10.0.0.2:4000"}, {"[::1]:80", "[fd00::2]:4000"}} {
		f := flow{unix.IPPROTO_TCP, at(ends[0]), at(ends[1])}
		p, ok := parse(signal(f, flagAck, 7).all)
		right := func() bool { return sum(p.inner, uint64(p.pseudo())) == 0xffff }
		if !ok || p.receiver() != f || !right() {
			t.Fatalf("%x", p.all)
		}
		binary.BigEndian.PutUint16(p.checksum(), p.pseudo())
		if p.finish(); !right() {
			t.Errorf("a partial checksum stays: %x", p.all)
		}
		p.inner[4] ^= 1
		if p.finish(); right() {
			t.Errorf("damage is hidden: %x", p.all)
		}
	}
}

// Segments have the bytes in their order, and the end only once.
func TestSegments(t *testing.T) {
	f, data := flow{unix.IPPROTO_TCP, at("[::1]:80"), at("[::2]:4000")}, bytes.Repeat([]byte("0123456"), 100)
	p := wrap(f.Protocol, f.Remote.addr(), f.Local.addr(), append(signal(f, flagAck|flagFin, 1<<32-300).inner, data...))
	p.cut = 299
	var got []byte
	p.segments(func(s packet) {
		first := binary.BigEndian.Uint32(s.inner[4:]) + 300
		if got = append(got, s.inner[20:]...); int(first)+len(s.inner[20:]) != len(got) || len(s.inner) > 20+299 ||
			s.flags()&flagFin != 0 != (len(got) == len(data)) || sum(s.inner, uint64(s.pseudo())) != 0xffff ||
			int(binary.BigEndian.Uint16(s.all[4:])) != len(s.inner) {
			t.Errorf("after %d bytes: %x", len(got), s.all[:60])
		}
	})
	if !bytes.Equal(got, data) {
		t.Errorf("%q", got)
	}
}

func TestParseTable(t *testing.T) {
	got := parseTable(unix.IPPROTO_TCP, `  sl  local_address rem_address   st tx_queue
   0: 0100007F:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1001 0 77
   1: 0000000000000000FFFF00000100000A:1267 0000000000000000FFFF00000300000A:9C40 01 00000000:00000000 00:00000000 00000000  1001 0 77
   2: 00000000000000000000000001000000:0007 nonsense 01 00000000:00000000 00:00000000 00000000  1001 0 77
`)
	want := []entry{{flow{unix.IPPROTO_TCP, at("127.0.0.1:80"), endpoint{}}, unix.BPF_TCP_LISTEN, 1001, 77},
		{flow{unix.IPPROTO_TCP, at("10.0.0.1:4711"), at("10.0.0.3:40000")}, unix.BPF_TCP_ESTABLISHED, 1001, 77}}
	if !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

// A listener gets what opens a connection to its address, and nothing else: other connections of its port are the kernel's.
func TestRoutes(t *testing.T) {
	s, peer := New(Config{}), at("10.0.0.9:999")
	listener := func(local string) flow { return flow{Protocol: unix.IPPROTO_TCP, Local: at(local)} }
	s.routes = map[flow]*route{listener("10.0.0.1:1"): {}, listener("0.0.0.0:2"): {}, listener("[::]:3"): {},
		listener("[::]:4"): {v6only: true}}
	for local, want := range map[string]bool{"10.0.0.1:1": true, "10.0.0.2:1": false, "10.0.0.2:2": true, "10.0.0.2:3": true,
		"10.0.0.2:4": false} {
		f := flow{unix.IPPROTO_TCP, at(local), peer}
		if s.forward(signal(f, flagSyn, 0)) != want || s.forward(signal(f, flagAck, 0)) {
			t.Errorf("%s: a SYN is to be taken: %v; nothing else is", local, want)
		}
		if s.claim(2, f, true) != want || s.forward(signal(f, flagAck, 0)) != want {
			t.Errorf("%s: a connection is to be believed: %v", local, want)
		}
	}
}

// What a tunnel brings harms no owner.
func FuzzFrames(f *testing.F) {
	c := flow{unix.IPPROTO_TCP, at("10.0.0.1:1"), at("10.0.0.9:999")}
	f.Add(signal(c, flagSyn, 0).all)
	f.Add(datagram(netip.MustParseAddrPort("[::1]:1"), netip.MustParseAddrPort("[::1]:2"), []byte("x")).all)
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, ok := parse(b); ok {
			p.cut = uint16(b[1])
			if f := p.receiver(); f.Local != p.sender().Remote || f.Local.addr() != p.to || len(f.bound()) < 2 {
				t.Errorf("%x is for %v", b, f)
			}
			p.segments(packet.finish)
		}
		if flows := decodeFlows(b); len(flows) != 0 && binary.Size(flows) != len(b) {
			t.Errorf("%d flows in %d bytes", len(flows), len(b))
		}
	})
}

// Of the acknowledgements that wait for a tunnel the last is enough. Duplicates tell of a loss, and stay.
func TestAcknowledgementsAreThinned(t *testing.T) {
	one, other := flow{unix.IPPROTO_TCP, at("10.0.0.1:1"), at("10.0.0.9:9")}, flow{unix.IPPROTO_TCP, at("10.0.0.1:2"), at("10.0.0.9:9")}
	ack := func(f flow, flags uint8, number uint32, data ...byte) []byte {
		p := signal(f, flags, 0)
		binary.BigEndian.PutUint32(p.inner[8:], number)
		return append(p.all, data...)
	}
	kept := [][]byte{ack(one, flagAck, 5), ack(one, flagAck, 5), ack(other, flagAck, 6), ack(other, flagAck|flagFin, 7),
		ack(other, flagAck, 8, 'x'), ack(other, flagAck, 9), ack(other, flagAck, 8)}
	got, want := newTunnel(), []byte(nil)
	got.sendPacket(0, framePacket, ack(one, flagAck, 1<<32-1))
	for _, p := range kept {
		got.sendPacket(0, framePacket, p)
		want = append(append(want, framePacket, 0, 0, byte(len(p))), p...)
	}
	if !bytes.Equal(got.queue, want) {
		t.Errorf("%x\nwant %x", got.queue, want)
	}
	got, want = newTunnel(), nil
	got.sendPacket(0, frameSent, []byte{0, 0}, ack(one, flagAck, 1<<32-1))
	for _, p := range kept {
		got.sendPacket(0, frameSent, []byte{0, 0}, p)
		want = append(append(want, frameSent, 0, 0, byte(2+len(p)), 0, 0), p...)
	}
	if !bytes.Equal(got.queue, want) {
		t.Errorf("from a guest: %x\nwant %x", got.queue, want)
	}
}

// Only a host that has offered to compute checksums gets packets without them.
func TestPartialChecksums(t *testing.T) {
	s, f := New(Config{}), flow{unix.IPPROTO_TCP, at("10.0.0.1:1"), at("10.0.0.9:9")}
	s.routes[f], s.tunnels[2] = &route{node: 2}, newTunnel()
	for _, offered := range []bool{false, true} {
		if offered {
			s.takeFromGuests(2, s.tunnels[2], framePartial, nil)
		}
		p := signal(f, flagFin, 0)
		binary.BigEndian.PutUint16(p.checksum(), p.pseudo())
		s.forward(p)
		if sent, _ := parse(s.tunnels[2].queue[s.tunnels[2].last+resume.HeadSize:]); sent.partial() != offered {
			t.Errorf("offered %v: %x", offered, sent.all)
		}
	}
}

// What a guest sends before it has a tunnel goes through that, however late it comes.
func TestPacketsWaitForTheTunnel(t *testing.T) {
	s := New(Config{})
	defer s.Close()
	g := &guest{netns: &netns{ctx: t.Context()}, tunnel: newTunnel()}
	s.guests[1] = g
	p := datagram(netip.MustParseAddrPort("10.0.0.1:1"), netip.MustParseAddrPort("10.0.0.9:9"), []byte("first"))
	s.takeFromSocket(g, p)
	ours, theirs := net.Pipe()
	defer ours.Close()
	s.wg.Go(func() { s.ServeOwner(1, theirs) })
	_ = ours.SetReadDeadline(time.Now().Add(time.Minute))
	if f, err := (&resume.Reader{R: ours}).Next(); err != nil || f[0] != frameSent || !bytes.HasSuffix(f, p.all) {
		t.Errorf("%x, %v", f, err)
	}
}
