package port

import (
	"slices"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/lvs/port/portpb"
	"ssi/lvs/table"
)

// Units is the services of the distribution that register their ports by themselves: service.Services.
type Units interface {
	// Sockets has each, with the ports of its socket unit. The channel is closed when these change.
	Sockets() (map[string][]api.PortRange, <-chan struct{})
	// Cgroups has those that run on this node by the IDs of their cgroups.
	Cgroups() map[uint64]string
}

// registered is what makes servers of the listeners of a node.
type registered struct {
	rules   rules
	sockets map[string][]api.PortRange // see Units
}

// terms is how a listener serves.
type terms struct {
	weight  uint32
	check   bool
	service string // that has registered it; "": a rule has
}

// has reports whether a listener of a protocol could serve.
func (r registered) has(p table.Proto) bool {
	for _, ports := range r.sockets {
		if p == table.TCP || slices.ContainsFunc(ports, func(r api.PortRange) bool { return r.Proto == p.String() }) {
			return true
		}
	}
	return slices.ContainsFunc(r.rules, func(r *portpb.Rule) bool { return r.Proto == uint32(p) })
}

// served is those of the listeners of a node that serve. A rule goes before a service. What a service binds for UDP
// does not count, for so do its questions to others.
func (r registered) served(listening map[table.Proto]listeners, self id.Node,
	cgroups func() map[uint64]string) map[table.Service]terms {
	units := map[api.PortRange]string{}
	for name, ports := range r.sockets {
		for _, port := range ports {
			units[port] = max(units[port], name)
		}
	}
	all := map[table.Service]terms{}
	for p, ports := range listening {
		for port, l := range ports {
			s := table.Service{Proto: p, Port: port}
			if rule := r.rules.find(s, self); rule != nil {
				all[s] = terms{weight: rule.Weight, check: rule.Check}
			} else if name := units[api.PortRange{Proto: p.String(), First: port, Last: port}]; name != "" {
				all[s] = terms{weight: 1, service: name}
			} else if len(r.sockets) > 0 && p == table.TCP && cgroups()[l.cgroup] != "" {
				all[s] = terms{weight: 1, service: cgroups()[l.cgroup]}
			}
		}
	}
	return all
}
