package steer

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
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
	if s.Connection != nil || s.Connecting || s.Unaccepted {
		f.Remote = endpointOf(remote)
	}
	return f
}

func (f flow) udp() bool { return f.Protocol == unix.IPPROTO_UDP }

func (f flow) connection() bool { return f.Remote.Port != 0 }

// reversed returns the flow of a connection's other end.
func (f flow) reversed() flow { return flow{f.Protocol, f.Remote, f.Local} }

// String names the socket in errors.
func (f flow) String() string {
	switch {
	case f.connection():
		return fmt.Sprintf("the connection from %v to %v", f.Local.addrPort(), f.Remote.addrPort())
	case f.udp():
		return fmt.Sprint("UDP address ", f.Local.addrPort())
	}
	return fmt.Sprint("TCP address ", f.Local.addrPort())
}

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
	inode uint64 // 0 if no process has it open
}

// parseTable reads one: Documentation/networking/proc_net_tcp.rst of Linux.
func parseTable(protocol uint8, text string) (all []entry) {
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) < 10 {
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
		inode, _ := strconv.ParseUint(f[9], 10, 64) // the kernel has written it
		all = append(all, entry{flow{protocol, local, remote}, uint8(state), uint32(uid), inode})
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
