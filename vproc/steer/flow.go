package steer

import (
	"encoding/binary"
	"encoding/hex"
	"net/netip"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/vproc/socket"
)

// flow names a socket by its packets. Only a connection of TCP has a Remote. Tunnels carry it as it is.
type flow struct {
	Protocol      uint8
	Local, Remote endpoint
}

// endpoint is an address, of IPv4 as a mapped one, and a port.
type endpoint struct {
	Addr [16]byte
	Port uint16
}

func endpointOf(a netip.AddrPort) endpoint {
	if a.Port() == 0 {
		return endpoint{}
	}
	return endpoint{a.Addr().As16(), a.Port()}
}

func (e endpoint) addr() netip.Addr { return netip.AddrFrom16(e.Addr).Unmap() }

func (e endpoint) addrPort() netip.AddrPort { return netip.AddrPortFrom(e.addr(), e.Port) }

func flowOf(s *socket.State) flow {
	local, remote := s.Names()
	f := flow{Protocol: uint8(s.Protocol), Local: endpointOf(local)}
	if s.Connection != nil {
		f.Remote = endpointOf(remote)
	}
	return f
}

func (f flow) udp() bool { return f.Protocol == unix.IPPROTO_UDP }

func (f flow) connection() bool { return f.Remote.Port != 0 }

// bound is the sockets without a connection that could take the packets of a flow, the best first.
func (f flow) bound() []flow {
	on := func(a netip.Addr) flow { return flow{Protocol: f.Protocol, Local: endpoint{a.As16(), f.Local.Port}} }
	if f.Local.addr().Is4() {
		return []flow{on(f.Local.addr()), on(netip.IPv4Unspecified()), on(netip.IPv6Unspecified())}
	}
	return []flow{on(f.Local.addr()), on(netip.IPv6Unspecified())}
}

// entry is a line of a table such as /proc/net/tcp.
type entry struct {
	flow
	state uint8
	uid   uint32
}

// parseTable reads one: Documentation/networking/proc_net_tcp.rst of Linux.
func parseTable(protocol uint8, text string) (all []entry) {
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) < 8 {
			continue
		}
		local, ok1 := parseEndpoint(f[1])
		remote, ok2 := parseEndpoint(f[2])
		state, err := strconv.ParseUint(f[3], 16, 8)
		uid, failed := strconv.ParseUint(f[7], 10, 32)
		if !ok1 || !ok2 || err != nil || failed != nil {
			continue
		}
		if protocol == unix.IPPROTO_UDP {
			remote = endpoint{}
		}
		all = append(all, entry{flow{protocol, local, remote}, uint8(state), uint32(uid)})
	}
	return all
}

func parseEndpoint(text string) (endpoint, bool) {
	words, number, _ := strings.Cut(text, ":")
	b, err1 := hex.DecodeString(words)
	port, err2 := strconv.ParseUint(number, 16, 16)
	for i := 0; i+4 <= len(b); i += 4 {
		binary.NativeEndian.PutUint32(b[i:], binary.BigEndian.Uint32(b[i:]))
	}
	addr, ok := netip.AddrFromSlice(b)
	return endpointOf(netip.AddrPortFrom(addr, uint16(port))), ok && err1 == nil && err2 == nil
}
