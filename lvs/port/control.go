package port

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/lvs/port/portpb"
	"ssi/lvs/table"
)

const (
	trafficMethod = "ssi.lvs.Ports/Traffic"
	// trafficTime is how long the directors have to answer.
	trafficTime = 2 * time.Second
	// maxListed servers and maxRules rules fit into api.MaxMessage.
	maxListed = 20_000
)

// Register adds the methods to the server of the local socket.
func (s *Service) Register(local *api.Server) {
	local.Handle(api.MethodPortAdd, api.Limited(true, api.Answers(s.add)))
	local.Handle(api.MethodPortRemove, api.Limited(true, api.Answers(s.remove)))
	local.Handle(api.MethodPortList, api.Limited(false, api.Answers(s.list)))
}

func (s *Service) add(ctx context.Context, p api.PortAddParams) (none struct{}, err error) {
	set, err := portsOf(p.Ranges)
	switch {
	case err != nil:
		return none, err
	case p.Weight < 0 || p.Weight > api.MaxPortWeight:
		return none, errno.New(errno.Invalid, "", 0, "the weight must be from 0 to %d, not %d", api.MaxPortWeight,
			p.Weight)
	case p.Check && set[table.TCP] == nil:
		return none, errno.New(errno.Invalid, "", 0, "only TCP ports can be checked by connecting")
	}
	return none, s.change(ctx, func(rs rules) (rules, error) { return rs.with(set, p.PortTerms), nil })
}

func (s *Service) remove(ctx context.Context, p api.PortRemoveParams) (none struct{}, err error) {
	set, err := portsOf(p.Ranges)
	if err != nil {
		return none, err
	}
	return none, s.change(ctx, func(rs rules) (rules, error) {
		rest, had := rs.without(set, func(r *portpb.Rule) bool { return p.Node == 0 || r.Node == uint32(p.Node) })
		if !had {
			return nil, errno.New(errno.NotFound, "", p.Node, "no such port is registered; `ssi port ls` lists them")
		}
		return rest, nil
	})
}

// change replaces the rules; if somebody else was quicker, it begins again until ctx ends.
func (s *Service) change(ctx context.Context, edit func(rules) (rules, error)) error {
	reg := s.c.Cluster.Registry()
	for {
		view, err := reg.View(ctx)
		if err != nil {
			return err
		}
		rs, revision, err := readRules(view)
		if err != nil {
			return err
		}
		if rs, err = edit(rs); err != nil {
			return err
		}
		if len(rs) > maxRules {
			return errno.New(errno.Full, "", 0, "the change would result in %d port ranges; the limit is %d",
				len(rs), maxRules)
		}
		value, _ := proto.Marshal(&portpb.Rules{Rules: rs}) // it has no text, which alone can be invalid
		_, err = reg.Txn(ctx, true, []*registry.Compare{{Key: keyRules, Revision: revision}}, write(keyRules, value))
		if !errno.Is(err, errno.Exists) {
			return err
		}
	}
}

func (s *Service) list(ctx context.Context, p api.PortListParams) (api.PortList, error) {
	list := api.PortList{Registered: []api.PortRule{}, Servers: []api.PortServer{}}
	set, err := portsOf(p.Ranges)
	if err != nil {
		return list, err
	}
	view, err := s.c.Cluster.Registry().View(ctx)
	if err != nil {
		return list, err
	}
	rs, _, err := readRules(view)
	if err != nil {
		return list, err
	}
	for _, r := range rs {
		parts := rules{r}
		if len(set) > 0 {
			parts, _ = set.split(r)
		}
		for _, r := range parts[:min(len(parts), maxRules-len(list.Registered))] {
			list.Registered = append(list.Registered, api.PortRule{
				Proto: table.Proto(r.Proto).String(), First: uint16(r.First), Last: uint16(r.Last),
				Node: id.Node(r.Node), Weight: int(r.Weight), Check: r.Check})
		}
	}
	entries, _, _ := view.List(offersPrefix, 0, "") // the prefix is valid
	offers := living(entries, s.c.Cluster.Members().Load())
	if len(offers) == 0 {
		return list, nil
	}
	shares, traffic := sharesOf(offers, s.c.Loads(ctx)), s.allTraffic(ctx)
	for _, o := range offers {
		listed := map[table.Service]bool{} // a node that serves both IP versions gets one line
		for _, l := range o.listeners {
			service := serviceOf(l)
			if len(set) > 0 && !set.has(l.Proto, l.Port) || listed[service] {
				continue
			}
			listed[service] = true
			if len(l.Service) > 0 && len(list.Registered) < maxRules {
				list.Registered = append(list.Registered, api.PortRule{Service: string(l.Service),
					Proto: service.Proto.String(), First: service.Port, Last: service.Port,
					Node: o.Node.Node, Weight: int(l.Weight)})
			}
			if len(list.Servers) == maxListed {
				list.Omitted++
				continue
			}
			e := traffic[server{service, o.Node.Node}]
			e.Proto, e.Port, e.Node = service.Proto.String(), service.Port, o.Node.Node
			e.Weight, e.Failing = o.weight(l, shares), l.Failing
			e.Bound, _ = netip.AddrFromSlice(l.Bound)
			list.Servers = append(list.Servers, e)
		}
	}
	slices.SortStableFunc(list.Servers, func(a, b api.PortServer) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), cmp.Compare(a.Proto, b.Proto))
	})
	return list, nil
}

// server is one of a service.
type server struct {
	table.Service
	node id.Node
}

// allTraffic is the sum of what the nodes have forwarded. One that does not answer has nothing: it may be of a
// version that does not direct.
func (s *Service) allTraffic(ctx context.Context) map[server]api.PortServer {
	ctx, cancel := context.WithTimeout(ctx, trafficTime)
	defer cancel()
	nodes := s.c.Cluster.Members().Load().Nodes
	replies := make([]portpb.TrafficReply, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		if n.State.Alive() && !n.Info.Witness {
			wg.Go(func() {
				_ = s.c.Cluster.Transport().Call(ctx, n.Node, trafficMethod, &portpb.TrafficRequest{}, &replies[i])
			})
		}
	}
	wg.Wait()
	sums := map[server]api.PortServer{}
	for i := range replies {
		for _, t := range replies[i].Traffic {
			key := server{serviceOf(t), id.Node(t.Node)}
			e := sums[key]
			sums[key] = api.PortServer{Active: e.Active + t.Active, Conns: e.Conns + t.Conns,
				InBytes: e.InBytes + t.InBytes, OutBytes: e.OutBytes + t.OutBytes, ConnRate: e.ConnRate + t.ConnRate,
				InRate: e.InRate + t.InRate, OutRate: e.OutRate + t.OutRate}
		}
	}
	return sums
}

// traffic is what this node has forwarded.
func (s *Service) traffic(ctx context.Context, _ *portpb.TrafficRequest) (*portpb.TrafficReply, error) {
	reply := &portpb.TrafficReply{}
	stats, err := s.c.Stats(ctx)
	for service, servers := range stats {
		for n, t := range servers {
			if t != (table.Traffic{}) {
				reply.Traffic = append(reply.Traffic, &portpb.Traffic{Proto: uint32(service.Proto),
					Port: uint32(service.Port), Node: uint32(n), Active: t.Active, Conns: t.Conns, InBytes: t.InBytes,
					OutBytes: t.OutBytes, ConnRate: t.ConnRate, InRate: t.InRate, OutRate: t.OutRate})
			}
		}
	}
	return reply, err
}
