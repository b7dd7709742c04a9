package port

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/lvs/port/portpb"
	"ssi/lvs/table"
)

const (
	keyRules = "/sys/lvs/ports" // portpb.Rules
	// maxRules fit into one value of the registry.
	maxRules = 10_000
)

// rules are ordered as portpb.Rules says. Nobody changes one that exists.
type rules []*portpb.Rule

// readRules also gives their revision, which is 0 if there are none.
func readRules(v registry.View) (rules, uint64, error) {
	value, revision := read(v, keyRules)
	var all portpb.Rules
	if err := proto.Unmarshal(value, &all); err != nil {
		return nil, revision, fmt.Errorf("registry key %s: %w", keyRules, err)
	}
	return all.Rules, revision, nil
}

// read is the value of a key and its revision, or nothing.
func read(v registry.View, key string) ([]byte, uint64) {
	e, err := v.Get(key)
	if err != nil {
		return nil, 0
	}
	return e.Value, e.Mod
}

// write is the operation that gives a key a value; an empty one removes it.
func write(key string, value []byte) *registry.Op {
	if len(value) == 0 {
		return registry.DeleteOp(key)
	}
	return registry.PutOp(key, value, 0)
}

// compare is 0 for rules that overlap, and else their order.
func compare(a, b *portpb.Rule) int {
	if c := cmp.Or(cmp.Compare(a.Proto, b.Proto), cmp.Compare(a.Node, b.Node)); c != 0 {
		return c
	}
	if a.First <= b.Last && b.First <= a.Last {
		return 0
	}
	return cmp.Compare(a.First, b.First)
}

// find is the rule that holds for a service on a node, or nil.
func (rs rules) find(s table.Service, n id.Node) *portpb.Rule {
	want := &portpb.Rule{Proto: uint32(s.Proto), First: uint32(s.Port), Last: uint32(s.Port)}
	for _, want.Node = range []uint32{uint32(n), 0} {
		if i, found := slices.BinarySearchFunc(rs, want, compare); found {
			return rs[i]
		}
	}
	return nil
}

// of are those that may hold on a node.
func (rs rules) of(n id.Node) rules {
	return slices.DeleteFunc(slices.Clone(rs), func(r *portpb.Rule) bool { return r.Node != 0 && r.Node != uint32(n) })
}

// part is a rule with other ports.
func part(r *portpb.Rule, first, last uint32) *portpb.Rule {
	return &portpb.Rule{Proto: r.Proto, Node: r.Node, First: first, Last: last, Weight: r.Weight, Check: r.Check}
}

// ports is a set of services.
type ports map[table.Proto]*[math.MaxUint16 + 1]bool

// portsOf is all services of some ranges; the error is for users.
func portsOf(ranges []api.PortRange) (ports, error) {
	if len(ranges) > maxRules {
		return nil, errno.New(errno.Invalid, "", 0, "%d ports or ranges are named, the limit is %d", len(ranges),
			maxRules)
	}
	set := ports{}
	for _, r := range ranges {
		p, known := map[string]table.Proto{"tcp": table.TCP, "udp": table.UDP}[r.Proto]
		if !known || r.First == 0 || r.First > r.Last {
			return nil, errno.New(errno.Invalid, "", 0, "%.40q is not a TCP or UDP port range", r)
		}
		if set[p] == nil {
			set[p] = new([math.MaxUint16 + 1]bool)
		}
		for port := int(r.First); port <= int(r.Last); port++ {
			set[p][port] = true
		}
	}
	return set, nil
}

func (p ports) has(protocol, port uint32) bool {
	set := p[table.Proto(protocol)]
	return set != nil && set[uint16(port)]
}

// split cuts a rule into the runs of its ports that are in the set, and those that are not.
func (p ports) split(r *portpb.Rule) (in, out rules) {
	for first := r.First; first <= r.Last; {
		has, last := p.has(r.Proto, first), first
		for last < r.Last && p.has(r.Proto, last+1) == has {
			last++
		}
		if has {
			in = append(in, part(r, first, last))
		} else {
			out = append(out, part(r, first, last))
		}
		first = last + 1
	}
	return in, out
}

// without takes some ports out of the rules that match, and reports whether any had one.
func (rs rules) without(p ports, match func(*portpb.Rule) bool) (rest rules, had bool) {
	for _, r := range rs {
		if !match(r) {
			rest = append(rest, r)
			continue
		}
		in, out := p.split(r)
		rest, had = append(rest, out...), had || len(in) > 0
	}
	return rest, had
}

// with gives some ports these terms. Neighbours with the same terms become one rule.
func (rs rules) with(p ports, t api.PortTerms) (joined rules) {
	all, _ := rs.without(p, func(r *portpb.Rule) bool { return r.Node == uint32(t.Node) })
	for protocol := range p {
		in, _ := p.split(&portpb.Rule{Proto: uint32(protocol), Node: uint32(t.Node), First: 1, Last: math.MaxUint16,
			Weight: uint32(t.Weight), Check: t.Check && protocol == table.TCP})
		all = append(all, in...)
	}
	slices.SortFunc(all, compare)
	for _, r := range all {
		if i := len(joined) - 1; i >= 0 && proto.Equal(joined[i], part(r, joined[i].First, r.First-1)) {
			joined[i] = part(r, joined[i].First, r.Last)
		} else {
			joined = append(joined, r)
		}
	}
	return joined
}
