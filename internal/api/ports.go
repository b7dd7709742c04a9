package api

import (
	"fmt"
	"net/netip"

	"ssi/internal/id"
)

// The methods of the ports that the cluster's virtual addresses serve.
const (
	MethodPortAdd    = "ssi.port.Add"    // PortAddParams → nothing; root
	MethodPortRemove = "ssi.port.Remove" // PortRemoveParams → nothing; root
	MethodPortList   = "ssi.port.List"   // PortListParams → PortList
)

// MaxPortWeight is the highest weight that a port is registered with.
const MaxPortWeight = 100

// PortRange is the ports from First to Last.
type PortRange struct {
	Proto string `json:"proto"` // tcp or udp
	First uint16 `json:"first"`
	Last  uint16 `json:"last"`
}

func (r PortRange) String() string {
	if r.First == r.Last {
		return fmt.Sprintf("%d/%s", r.First, r.Proto)
	}
	return fmt.Sprintf("%d-%d/%s", r.First, r.Last, r.Proto)
}

// PortTerms is how ports are registered.
type PortTerms struct {
	Node   id.Node `json:"node,omitempty"`  // 0: for every node that has no terms of its own
	Weight int     `json:"weight"`          // 0: no new connections
	Check  bool    `json:"check,omitempty"` // a listener of TCP must also take a connection
}

// PortAddParams registers ports, or changes their terms: all or none.
type PortAddParams struct {
	Ranges []PortRange `json:"ranges"`
	PortTerms
}

// PortRemoveParams takes back what was registered for Node; with 0, all that was.
type PortRemoveParams struct {
	Ranges []PortRange `json:"ranges"`
	Node   id.Node     `json:"node,omitempty"`
}

// PortListParams asks for some ports; without Ranges, for all.
type PortListParams struct {
	Ranges []PortRange `json:"ranges,omitempty"`
}

// PortList is what is registered, and who serves it.
type PortList struct {
	Registered []PortRule   `json:"registered"`
	Servers    []PortServer `json:"servers"`           // by port, then by node
	Omitted    int          `json:"omitted,omitempty"` // so many servers more did not fit
}

// PortRule is registered ports.
type PortRule struct {
	PortRange
	PortTerms
	Service string `json:"service,omitempty"` // that has registered it by itself, on Node
}

// PortServer is a node that listens on a registered port, and what the directors of today have passed to it.
// In is from the clients; the rates are for a second.
type PortServer struct {
	Proto   string     `json:"proto"`
	Port    uint16     `json:"port"`
	Node    id.Node    `json:"node"`
	Bound   netip.Addr `json:"bound,omitzero"`    // the one address on which it listens, if not on all
	Weight  int        `json:"weight"`            // as registered, times its share by the load
	Failing bool       `json:"failing,omitempty"` // the check

	Active   uint64 `json:"active"`
	Conns    uint64 `json:"conns"`
	InBytes  uint64 `json:"in_bytes"`
	OutBytes uint64 `json:"out_bytes"`
	ConnRate uint64 `json:"conn_rate"`
	InRate   uint64 `json:"in_rate"`
	OutRate  uint64 `json:"out_rate"`
}
