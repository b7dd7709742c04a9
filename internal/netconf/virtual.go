package netconf

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// virtualLabel marks the IPv4 addresses of Accept.
	virtualLabel  = "lo:cvip"
	loopbackIndex = 1
	// rivalTime is how often a Responder asks whether another machine has its address, too.
	rivalTime = 10 * time.Second
)

// isVirtual reports whether Accept has added an address. IPv6 addresses have no labels, so flags identify them.
func isVirtual(a netlink.Addr) bool {
	const flags = floatingFlags | unix.IFA_F_DEPRECATED
	return a.Label == virtualLabel || a.LinkIndex == loopbackIndex && a.IP.To4() == nil && a.Flags&flags == flags
}

// virtualAddr returns an address for lo that expires after some seconds, or never if that is 0.
func virtualAddr(addr netip.Addr, seconds int) *netlink.Addr {
	if addr.Is4() {
		return &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(addr, addr.BitLen())), Label: virtualLabel,
			Scope: unix.RT_SCOPE_HOST, ValidLft: seconds, PreferedLft: seconds}
	}
	a := floatingAddr(addr) // the kernel answers neighbor solicitations only on the address's own interface
	a.ValidLft = cmp.Or(seconds, a.ValidLft)
	return a
}

// Accept makes addrs the addresses for which this machine accepts packets without telling its neighbours. With a life
// other than 0 the kernel removes them after it, up to two seconds late.
func Accept(addrs []netip.Addr, life time.Duration) error {
	lo := &netlink.Device{Index: loopbackIndex, Name: "lo"}
	present, err := netlink.AddrList(lo, netlink.FAMILY_ALL)
	for _, a := range present {
		if err == nil && isVirtual(a) && !slices.Contains(addrs, prefixOf(a.IPNet).Addr()) {
			if err = netlink.AddrDel(lo, &a); errors.Is(err, unix.EADDRNOTAVAIL) { // its life was over
				err = nil
			}
		}
	}
	if err == nil && slices.ContainsFunc(addrs, netip.Addr.Is4) {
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
			err = netlink.AddrReplace(lo, virtualAddr(a, seconds))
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
	own, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("address %s: %w", addr, err)
	}
	for _, a := range own {
		if prefixOf(a.IPNet).Addr() == addr && !isVirtual(a) {
			return fmt.Errorf("%s: this machine uses the address %s", cmp.Or(a.Label, link.Name), addr)
		}
	}
	return probe(ctx, link, link.HardwareAddr, addr)
}

// Responder answers ARP or neighbor solicitations for an address on a link, in place of the kernel. The answers
// therefore end when the process exits or is stopped.
type Responder struct {
	Link *net.Interface

	addr   netip.Addr
	may    func() bool
	socket *neighborSocket
	rival  atomic.Pointer[rival]
	done   chan struct{}
}

// rival is another machine that claimed the address.
type rival struct {
	mac net.HardwareAddr
	at  time.Time
}

// Respond tells the neighbours that this machine has addr, and answers them from now on. It asks may before each
// frame. The caller must close the Responder.
func Respond(link *net.Interface, addr netip.Addr, may func() bool) (*Responder, error) {
	socket, err := openNeighborSocket(link, link.HardwareAddr, addr)
	if err != nil {
		return nil, err
	}
	r := &Responder{Link: link, addr: addr, may: may, socket: socket, done: make(chan struct{})}
	go r.run()
	return r, nil
}

func (r *Responder) run() {
	defer close(r.done)
	buffer := make([]byte, maxFrame)
	for round := 0; ; round++ {
		frame, pause := r.socket.probe(), rivalTime
		if round < announcements {
			frame, pause = r.socket.announcement(), announcePause
		}
		r.send(frame)
		if r.socket.conn.SetReadDeadline(time.Now().Add(pause)) != nil {
			return // it was closed
		}
		r.answer(buffer)
	}
}

// answer handles frames until the socket's deadline passes or the socket is closed.
func (r *Responder) answer(buffer []byte) {
	for {
		frame, kind, sender, err := r.socket.receive(buffer)
		switch {
		case errors.Is(err, unix.ENETDOWN): // reported once each time
		case err != nil:
			return
		case kind == claiming:
			r.rival.Store(&rival{sender, time.Now()})
		default:
			r.send(r.socket.answer(frame))
		}
	}
}

// send sends a frame, or loses it as a network would.
func (r *Responder) send(frame []byte) {
	if r.may() {
		_ = r.socket.send(frame)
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
	r.socket.close()
	<-r.done
}
