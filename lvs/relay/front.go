package relay

import (
	"cmp"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/lvs/table"
)

// front is where the clients of one service arrive.
type front struct {
	relay   *Relay
	service table.Service
	socket  io.Closer
	port    uint16 // of the socket

	servers []*server
	turn    float64 // of the server that was chosen last
	flows   map[netip.AddrPort]*flow
}

// server is one of a front.
type server struct {
	node    id.Node
	addr    netip.AddrPort
	in, out atomic.Uint64

	weight        uint64
	active, conns uint64
	turn          float64 // of those that are equally busy, the least is next; it grows by 1/weight
	sampled       table.Traffic
}

// open makes a front, also before the machine has the address.
func (r *Relay) open(vip netip.Addr, s table.Service) (*front, error) {
	config := net.ListenConfig{KeepAliveConfig: keepAlive(), Control: freeBind}
	f, at := &front{relay: r, service: s}, netip.AddrPortFrom(vip, 0).String()
	if s.Proto == table.UDP {
		c, err := config.ListenPacket(r.ctx, "udp", at)
		if err != nil {
			return nil, err
		}
		f.socket, f.port, f.flows = c, uint16(c.LocalAddr().(*net.UDPAddr).Port), map[netip.AddrPort]*flow{}
		r.wg.Go(func() { f.receive(c.(*net.UDPConn)) })
		return f, nil
	}
	config.SetMultipathTCP(false)
	l, err := config.Listen(r.ctx, "tcp", at)
	if err != nil {
		return nil, err
	}
	f.socket, f.port = l, uint16(l.Addr().(*net.TCPAddr).Port)
	r.wg.Go(func() { f.accept(l.(*net.TCPListener)) })
	return f, nil
}

func freeBind(_, _ string, c syscall.RawConn) (err error) {
	if failed := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1)
	}); failed != nil {
		return failed
	}
	return err
}

// close takes the lock.
func (f *front) close() {
	_ = f.socket.Close() // nothing waits to be written
	f.relay.mu.Lock()
	defer f.relay.mu.Unlock()
	f.set(nil)
}

func reachable(s table.Server) bool { return !s.Bound.IsValid() || s.Bound == s.Addr }

// set changes the servers; it wants the lock. Those that stay keep their counts.
func (f *front) set(servers []table.Server) {
	old := f.servers
	f.servers = nil
	for _, want := range servers {
		if !reachable(want) {
			continue
		}
		s := &server{node: want.Node, addr: netip.AddrPortFrom(want.Addr, f.service.Port), turn: f.turn}
		if i := slices.IndexFunc(old, func(o *server) bool { return o.node == s.node && o.addr == s.addr }); i >= 0 {
			s = old[i]
		}
		s.weight = uint64(max(want.Weight, 0))
		f.servers = append(f.servers, s)
	}
	for _, fl := range f.flows {
		if !slices.Contains(f.servers, fl.server) {
			f.end(fl)
		}
	}
}

// choose counts a connection for the server whose turn it is, if there is one; it wants the lock.
func (f *front) choose(but []*server) (best *server) {
	for _, s := range f.servers {
		if s.weight > 0 && !slices.Contains(but, s) && (best == nil ||
			cmp.Or(cmp.Compare(s.active*best.weight, best.active*s.weight), cmp.Compare(s.turn, best.turn)) < 0) {
			best = s
		}
	}
	if best != nil {
		f.turn = max(f.turn, best.turn)
		best.turn = f.turn + 1/float64(best.weight)
		best.active++
		best.conns++
	}
	return best
}
