package relay

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	maxFlows = 4096
	// flowTime is how long a sender that is silent keeps its server.
	flowTime = time.Minute
)

// flow is one sender of datagrams, and the socket that speaks for it to its server.
type flow struct {
	client   netip.AddrPort
	server   *server
	upstream *net.UDPConn
}

// receive serves the socket of a front until it is closed. What cannot be passed on is lost, as on any network.
func (f *front) receive(c *net.UDPConn) {
	for {
		b, client, err := datagram(c)
		if err != nil {
			if f.relay.fatal(err) {
				return
			}
			continue
		}
		fl, err := f.flowOf(c, client)
		if err != nil {
			f.relay.warn("dropped a datagram", err)
		}
		if fl != nil {
			fl.server.in.Add(uint64(len(b)))
			_ = fl.upstream.SetDeadline(time.Now().Add(flowTime))
			_, _ = fl.upstream.Write(b)
		}
	}
}

// flowOf finds or makes that of a client; it is nil if there is no server.
func (f *front) flowOf(c *net.UDPConn, client netip.AddrPort) (*flow, error) {
	r := f.relay
	r.mu.Lock()
	defer r.mu.Unlock()
	if fl := f.flows[client]; fl != nil {
		return fl, nil
	}
	if r.flows >= maxFlows {
		r.makeRoom()
	}
	s := f.choose(nil)
	if s == nil {
		return nil, nil
	}
	upstream, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(s.addr))
	if err != nil {
		s.active--
		return nil, err
	}
	fl := &flow{client, s, upstream}
	f.flows[client] = fl
	r.flows++
	r.wg.Go(func() { f.answer(c, fl) })
	return fl, nil
}

// makeRoom ends any flow of the front that has the most: most senders ask once and are gone. It wants the lock.
func (r *Relay) makeRoom() {
	most := &front{}
	for _, fronts := range r.fronts {
		for _, f := range fronts {
			if len(f.flows) > len(most.flows) {
				most = f
			}
		}
	}
	for _, fl := range most.flows {
		most.end(fl)
		break
	}
}

// answer passes on what the server sends, until the flow is silent, refused or ended.
func (f *front) answer(c *net.UDPConn, fl *flow) {
	for {
		b, _, err := datagram(fl.upstream)
		if err != nil {
			break
		}
		fl.server.out.Add(uint64(len(b)))
		_ = fl.upstream.SetDeadline(time.Now().Add(flowTime))
		_, _ = c.WriteToUDPAddrPort(b, fl.client)
	}
	f.relay.mu.Lock()
	defer f.relay.mu.Unlock()
	f.end(fl)
}

// end wants the lock.
func (f *front) end(fl *flow) {
	if f.flows[fl.client] == fl {
		delete(f.flows, fl.client)
		f.relay.flows--
		fl.server.active--
		_ = fl.upstream.Close() // nothing waits to be written
	}
}

// datagram reads one. It asks for the size first, so that thousands of sockets can wait without a buffer each.
func datagram(c *net.UDPConn) ([]byte, netip.AddrPort, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, netip.AddrPort{}, err
	}
	var n int
	waited := raw.Read(func(fd uintptr) bool {
		n, _, err = unix.Recvfrom(int(fd), nil, unix.MSG_PEEK|unix.MSG_TRUNC)
		return !errors.Is(err, unix.EAGAIN)
	})
	if err = cmp.Or(waited, os.NewSyscallError("recvfrom", err)); err != nil {
		return nil, netip.AddrPort{}, err
	}
	b := make([]byte, n)
	n, from, err := c.ReadFromUDPAddrPort(b)
	return b[:max(n, 0)], from, err
}
