package port

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lvs/port/portpb"
	"ssi/lvs/table"
)

// Rules say what a map of single ports says, and with the fewest ranges.
func TestRules(t *testing.T) {
	const low = math.MaxUint16 - 20
	random := rand.New(rand.NewPCG(1, 2))
	var rs rules
	model := map[server]int{}
	for range 300 {
		p, n, weight := []table.Proto{table.TCP, table.UDP}[random.IntN(2)], id.Node(random.IntN(3)), random.IntN(3)
		a, b := low+random.IntN(21), low+random.IntN(21)
		set, err := portsOf([]api.PortRange{{Proto: p.String(), First: uint16(min(a, b)), Last: uint16(max(a, b))}})
		testkit.Must(t, err)
		if weight == 0 {
			rs, _ = rs.without(set, func(r *portpb.Rule) bool { return r.Node == uint32(n) })
		} else {
			rs = rs.with(set, api.PortTerms{Node: n, Weight: weight})
		}
		for port := min(a, b); port <= max(a, b); port++ {
			model[server{table.Service{Proto: p, Port: uint16(port)}, n}] = weight
		}
		runs := 0
		for s, want := range model {
			if want != 0 && want != model[server{table.Service{Proto: s.Proto, Port: s.Port - 1}, s.node}] {
				runs++
			}
			if want == 0 {
				want = model[server{s.Service, 0}]
			}
			if got := rs.of(s.node).find(s.Service, s.node).GetWeight(); int(got) != want {
				t.Fatalf("%v on node %d has weight %d, want %d: %v", s.Service, s.node, got, want, rs)
			}
		}
		if len(rs) != runs {
			t.Fatalf("%d rules, want %d: %v", len(rs), runs, rs)
		}
	}
}

func TestBadRanges(t *testing.T) {
	for _, bad := range [][]api.PortRange{{{Proto: "tcp"}}, {{Proto: "tcp", First: 2, Last: 1}}, {{First: 1, Last: 1}},
		make([]api.PortRange, maxRules+1)} {
		if _, err := portsOf(bad); !errno.Is(err, errno.Invalid) {
			t.Errorf("%v: %v", bad[0], err)
		}
	}
}

func TestMostRulesFit(t *testing.T) {
	largest := &portpb.Rule{Proto: 17, Node: math.MaxUint16, First: math.MaxUint16, Last: math.MaxUint16, Weight: api.MaxPortWeight, Check: true}
	if size := maxRules * proto.Size(&portpb.Rules{Rules: rules{largest}}); size > registry.MaxValue {
		t.Errorf("they have %d bytes", size)
	}
}

// Only the offers of living nodes count, and their weights follow what is sensible of the loads.
func TestTable(t *testing.T) {
	var (
		members member.View
		entries []*registry.Entry
		loads   = map[id.Node]int{}
		want    []int
	)
	for i, c := range []struct {
		state   member.State
		life    uint64
		failing bool
		load    int
		weight  int // -1: it is no server
	}{
		{member.Up, 1, false, 100, 20},
		{member.Up, 1, false, 300, 10},
		{member.Up, 1, false, math.MaxInt, 2},
		{member.Up, 1, false, -100, 2},
		{member.Up, 1, true, 100, 0},
		{member.Shutdown, 1, false, 100, 0},
		{member.KCleanup, 1, false, 0, -1},
		{member.Up, 2, false, 0, -1},
	} {
		n := id.Node(i + 1)
		members.Nodes = append(members.Nodes, member.Node{Node: n, State: c.state, Incarnation: 1})
		value, err := proto.Marshal(&portpb.Offer{Incarnation: c.life, Addr: ownAddr().AsSlice(), Listeners: []*portpb.Listener{{Proto: 6, Port: 80, Weight: 2, Failing: c.failing}}})
		testkit.Must(t, err)
		entries, loads[n] = append(entries, &registry.Entry{Key: offersPrefix + n.String(), Value: value}), c.load
		if c.weight >= 0 {
			want = append(want, c.weight)
		}
	}
	offers := living(entries, &members)
	var got []int
	for _, s := range tableOf(offers, sharesOf(offers, loads))[table.Service{Proto: table.TCP, Port: 80}] {
		got = append(got, s.Weight)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

// The port of a server that is moving gets clients until another server takes them.
func TestLastResort(t *testing.T) {
	server := func(state member.State, l *portpb.Listener) offer {
		l.Proto, l.Port, l.Weight = 6, 80, 1
		return offer{State: state, listeners: []*portpb.Listener{l}}
	}
	drained, left := server(member.Shutdown, &portpb.Listener{}), server(member.Up, &portpb.Listener{Left: true})
	failing, up := server(member.Up, &portpb.Listener{Failing: true}), server(member.Up, &portpb.Listener{})
	for _, c := range []struct {
		offers []offer
		want   []int
	}{
		{[]offer{drained, left, failing}, []int{1, 1, 0}},
		{[]offer{drained, left, up}, []int{0, 0, 1}},
	} {
		var got []int
		for _, s := range tableOf(c.offers, nil)[table.Service{Proto: table.TCP, Port: 80}] {
			got = append(got, s.Weight)
		}
		testkit.Equal(t, "weights", got, c.want)
	}
}
