// Package table defines the types shared by the two halves of HA-LVS: the mapping from ports to real servers, and the
// interface for forwarding clients to them. It has no goroutines or locks and makes no system calls.
//
// Package lvs/port builds the Table on every node. The director, in package lvs, applies each Table to a Forwarder:
// the kernel's IPVS, or package lvs/relay if IPVS is unavailable.
package table

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"ssi/internal/id"
)

// Proto is a protocol by its number in the IP header.
type Proto uint8

// The protocols that have ports.
const (
	TCP Proto = 6
	UDP Proto = 17
)

func (p Proto) String() string {
	if p == UDP {
		return "udp"
	}
	return "tcp"
}

// Service is a port of the virtual address.
type Service struct {
	Proto Proto
	Port  uint16
}

func (s Service) String() string { return fmt.Sprintf("%d/%s", s.Port, s.Proto) }

// Compare orders services by port, then by protocol.
func (s Service) Compare(o Service) int {
	return cmp.Or(cmp.Compare(s.Port, o.Port), cmp.Compare(s.Proto, o.Proto))
}

// MaxWeight is the highest weight of a server.
const MaxWeight = 65535

// Server is a node on which something listens on the port of a service.
type Server struct {
	Node   id.Node
	Addr   netip.Addr // the node's own; the port is that of the service
	Weight int        // its share of new connections; with 0 it gets none, and keeps those that it has
	// Bound is set if the listener has one address only: Addr, or a virtual one. Else it has all of the node.
	Bound netip.Addr
	// DualStack is set if the node offers an address of each IP version. It is then listed once for each version that
	// its listeners accept.
	DualStack bool
}

// Table has the servers of each service that has any, in the order of their nodes. Nobody changes one that was
// handed on.
type Table map[Service][]Server

// For returns t without the servers that another entry of the same node replaces for the IP version of vip.
func (t Table) For(vip netip.Addr) Table {
	matching := make(Table, len(t))
	for service, servers := range t {
		matching[service] = slices.DeleteFunc(slices.Clone(servers), func(s Server) bool {
			return s.Addr.Is4() != vip.Is4() && slices.ContainsFunc(servers, func(other Server) bool {
				return other.Node == s.Node && other.Addr.Is4() == vip.Is4()
			})
		})
	}
	return matching
}

// Traffic is what a forwarder has passed to one server. In is from the clients. The rates are for a second.
type Traffic struct {
	Active                    uint64 // connections now
	Conns, InBytes, OutBytes  uint64
	ConnRate, InRate, OutRate uint64
}

// Stats has the traffic of each server of each service.
type Stats map[Service]map[id.Node]Traffic

// Forwarder passes what clients send to a virtual address on to the servers. Any goroutine may call its methods.
type Forwarder interface {
	// Apply makes t the whole of what is forwarded for vip. An error leaves the rest of t in force.
	Apply(vip netip.Addr, t Table) error
	// Stats is the sum for all addresses.
	Stats() (Stats, error)
	// Close ends all forwarding.
	Close() error
}
