package netconf

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mdlayher/packet"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// virtualLabel marks the addresses of Accept.
	virtualLabel = "lo:cvip"
	// rivalTime is how often a Responder asks whether another machine has its address, too.
	rivalTime = 10 * time.Second
)

// Accept makes addrs the IPv4 addresses for which this machine takes packets and answers no ARP. With a life other
// than 0 the kernel removes them after it, up to two seconds late.
func Accept(addrs []netip.Addr, life time.Duration) error {
	lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1, Name: "lo"}}
	present, err := netlink.AddrList(lo, netlink.FAMILY_V4)
	for _, a := range present {
		if err == nil && a.Label == virtualLabel && !slices.Contains(addrs, prefixOf(a.IPNet).Addr()) {
			if err = netlink.AddrDel(lo, &a); errors.Is(err, unix.EADDRNOTAVAIL) { // its life was over
				err = nil
			}
		}
	}
	if err == nil && len(addrs) > 0 {
		err = hideLoopback()
	}
	seconds := 0
	if life > 0 {
		const early = 20 * time.Millisecond // ADDRCONF_TIMER_FUZZ_MINUS
		seconds = int((life+early)/time.Second) + 1
	}
	for _, a := range addrs {
		if err == nil && (life > 0 || !slices.ContainsFunc(present, func(has netlink.Addr) bool {
			return prefixOf(has.IPNet).Addr() == a && has.Flags&unix.IFA_F_PERMANENT != 0
		})) {
			err = netlink.AddrReplace(lo, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(a, a.BitLen())),
				Label: virtualLabel, Scope: unix.RT_SCOPE_HOST, ValidLft: seconds, PreferedLft: seconds})
		}
	}
	if err != nil {
		return fmt.Errorf("addresses of lo: %w", err)
	}
	return nil
}

// hideLoopback keeps the addresses of lo out of the answers and questions of ARP.
func hideLoopback() error {
	const all = "/proc/sys/net/ipv4/conf/all/"
	ignore, err := os.ReadFile(all + "arp_ignore")
	if err == nil && strings.TrimSpace(string(ignore)) == "0" { // the other values are stricter
		err = os.WriteFile(all+"arp_ignore", []byte("1"), 0)
	}
	return errors.Join(err, os.WriteFile(all+"arp_announce", []byte("2"), 0))
}

// Unused finds out, in 0.3 s, whether no machine on a link has an address as its own, this one included.
func Unused(ctx context.Context, link *net.Interface, addr netip.Addr) error {
	own, err := netlink.AddrList(nil, netlink.FAMILY_V4)
	if err != nil {
		return fmt.Errorf("address %s: %w", addr, err)
	}
	for _, a := range own {
		if prefixOf(a.IPNet).Addr() == addr && a.Label != virtualLabel {
			return fmt.Errorf("%s: this machine uses the address %s", a.Label, addr)
		}
	}
	return probe(ctx, link, link.HardwareAddr, addr)
}

// Responder answers ARP for an address on a link, in place of the kernel: so the answers end with the process, also
// when that is only stopped.
type Responder struct {
	Link *net.Interface

	addr  netip.Addr
	may   func() bool
	conn  *packet.Conn
	rival atomic.Pointer[rival]
	done  chan struct{}
}

// rival is another machine that claimed the address.
type rival struct {
	mac net.HardwareAddr
	at  time.Time
}

// Respond tells the neighbours that this machine has addr, and answers them from now on. It asks may before each
// frame. The caller must close the Responder.
func Respond(link *net.Interface, addr netip.Addr, may func() bool) (*Responder, error) {
	conn, err := packet.Listen(link, packet.Raw, unix.ETH_P_ARP, nil)
	if err != nil {
		return nil, fmt.Errorf("%s: ARP: %w", link.Name, err)
	}
	r := &Responder{Link: link, addr: addr, may: may, conn: conn, done: make(chan struct{})}
	go r.run()
	return r, nil
}

func (r *Responder) run() {
	defer close(r.done)
	mac, buf := r.Link.HardwareAddr, make([]byte, 1514)
	for round := 0; ; round++ {
		frame, pause := probeFrame(mac, r.addr), rivalTime
		if round < announcements {
			frame, pause = announcement(mac, r.addr), announcePause
		}
		r.send(frame)
		if r.conn.SetReadDeadline(time.Now().Add(pause)) != nil {
			return // it was closed
		}
		for {
			n, _, err := r.conn.ReadFrom(buf)
			if errors.Is(err, unix.ENETDOWN) { // told once each time
				continue
			}
			if err != nil {
				break
			}
			r.hear(buf[:n])
		}
	}
}

// hear answers a frame that asks for the address.
func (r *Responder) hear(frame []byte) {
	const question, answer = 1, 2
	mac, addr := r.Link.HardwareAddr, r.addr.AsSlice()
	if len(frame) < frameARP || bytes.Equal(frame[22:28], mac) {
		return
	}
	sender, from, to := frame[22:28], frame[28:32], frame[38:42]
	switch {
	case bytes.Equal(from, addr):
		r.rival.Store(&rival{bytes.Clone(sender), time.Now()})
	case binary.BigEndian.Uint16(frame[20:]) == question && bytes.Equal(to, addr):
		reply := announcement(mac, r.addr)
		copy(reply, sender)
		binary.BigEndian.PutUint16(reply[20:], answer)
		copy(reply[32:], frame[22:32])
		r.send(reply)
	}
}

// send sends a frame, or loses it as a network would.
func (r *Responder) send(frame []byte) {
	if r.may() {
		_, _ = r.conn.WriteTo(frame, &packet.Addr{HardwareAddr: frame[:6]})
	}
}

// Rival is an error while another machine claims the address, too.
func (r *Responder) Rival() error {
	if other := r.rival.Load(); other != nil && time.Since(other.at) < 2*rivalTime {
		return fmt.Errorf("%s: %w %s: %s", r.Link.Name, errTaken, r.addr, other.mac)
	}
	return nil
}

// Close ends the answers.
func (r *Responder) Close() {
	_ = r.conn.Close() // nothing waits to be written
	<-r.done
}
