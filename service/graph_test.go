package service

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
)

// testGraph returns a graph of services with settings such as "Requires=b", and the routes of node 1, which has the
// root. The services in held are placed.
func testGraph(settings map[string]string, held map[string][]id.Node) (*graph, routes) {
	f := found{Units: map[string]api.ServiceUnit{}}
	r := routes{Self: 1, Held: held, Sharing: []id.Node{1, 2}, Service: map[string]id.Node{}}
	for name, nodes := range held {
		if f.Units[name] = (api.ServiceUnit{Place: fmt.Sprint("any=", len(nodes))}); nodes[0] != 1 {
			r.Service[name] = nodes[0]
		}
	}
	g := newGraph(f)
	for name, text := range settings {
		properties := map[string]any{"LoadState": "loaded", "CanReload": true}
		for setting := range strings.FieldsSeq(text) {
			key, other, _ := strings.Cut(setting, "=")
			properties[key] = []string{other + ".service"}
		}
		if g.add(name+".service", properties); !OnEveryNode(name) {
			g.found.Single = append(g.found.Single, name+".service")
		}
	}
	r.found = g.found
	return g, r
}

func (t transaction) String() string {
	var requests []string
	for _, s := range t {
		if len(s.nodes) > 0 {
			requests = append(requests, fmt.Sprint(strings.TrimSuffix(s.method(), "Unit"), " ", stem(s.unit), s.nodes))
		}
	}
	return strings.Join(requests, ", ")
}

// Service a, on node 1, has a dependency on b, on node 2, and is ordered after it.
func TestPlanDependencies(t *testing.T) {
	for _, c := range []struct{ settings, method, unit, want string }{
		{"Wants Requires BindsTo Upholds", "Start", "a", "Start b[2], Start a[1]"},
		{"Wants Requires", "Restart", "a", "Start b[2], Restart a[1]"},
		{"PartOf Requisite OnFailure", "Start", "a", "Start a[1]"},
		{"Requires Requisite BindsTo PartOf StopPropagatedFrom", "Stop", "b", "Stop a[1], Stop b[2]"},
		{"Wants Upholds Conflicts PropagatesStopTo", "Stop", "b", "Stop b[2]"},
		{"PropagatesStopTo", "Stop", "a", "Stop a[1], Stop b[2]"},
		{"Requires Requisite BindsTo PartOf", "Restart", "b", "Restart b[2], TryRestart a[1]"},
		{"ReloadPropagatedFrom", "Reload", "b", "ReloadOrTryRestart b[2], ReloadOrTryRestart a[1]"},
		{"PropagatesReloadTo", "Reload", "a", "ReloadOrTryRestart b[2], ReloadOrTryRestart a[1]"},
		{"Conflicts", "Start", "a", "Stop b[2], Start a[1]"},
		{"Conflicts", "Start", "b", "Stop a[1], Start b[2]"},
	} {
		for setting := range strings.FieldsSeq(c.settings) {
			g, r := testGraph(map[string]string{"a": setting + "=b After=b", "b": ""}, map[string][]id.Node{"b": {2}})
			if got := g.plan(r, c.method+"Unit", c.unit+".service", false).String(); got != c.want {
				t.Errorf("%s=, %s %s: %s; want %s", setting, c.method, c.unit, got, c.want)
			}
		}
	}
}

func TestPlanInstances(t *testing.T) {
	g, r := testGraph(map[string]string{"db": "", "web": "Requires=db", "docker": "", "job": "Requires=docker"},
		map[string][]id.Node{"web": {1, 2}, "job": {2}})
	for _, c := range []struct {
		method, unit string
		local        bool
		want         string
	}{
		{"Restart", "db", false, "Restart db[1], TryRestart web[2]"}, // systemd restarts web on node 1
		{"Start", "job", false, "Start job[2]"},
		{"Stop", "docker", false, "Stop job[2], Stop docker[1 2]"},
		{"Stop", "docker", true, "Stop docker[1]"},
	} {
		if got := g.plan(r, c.method+"Unit", c.unit+".service", c.local).String(); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

// The shutdown of one node must not stop the services of the others.
func TestPlanLeavesOutSystemTargets(t *testing.T) {
	g, r := testGraph(map[string]string{"db": ""}, map[string][]id.Node{"db": {2}})
	for key, value := range map[string]any{"DefaultDependencies": false, "AllowIsolate": true,
		"Documentation": []string{"man:systemd.special(7)"}} {
		g.add("end.target", map[string]any{"LoadState": "loaded", "ConflictedBy": []string{"db.service"}, key: value})
		if got := g.plan(r, "StartUnit", "end.target", false); got != nil {
			t.Errorf("%s: %s", key, got)
		}
	}
}

func TestLeaders(t *testing.T) {
	g, _ := testGraph(map[string]string{
		"db": "PartOf=umbrella Requires=docker OnFailure=alarm Wants=helper", "helper": "", "alarm": "Wants=mail",
		"mail": "", "client": "Requires=db", "docker": "", "umbrella": "Wants=db", "sibling": "PartOf=umbrella",
		"rival": "Conflicts=db", "placed": "Requires=db", "web": "Requires=cache", "cache": "",
	}, map[string][]id.Node{"db": {2}, "placed": {1}, "web": {1, 2}})
	got := g.leaders(func(string) bool { return true })
	if want := map[string]string{"alarm": "db", "mail": "db", "client": "db", "helper": "db"}; !maps.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestSeparated(t *testing.T) {
	for node, want := range map[id.Node]int{1: 0, 2: 1} {
		g, r := testGraph(map[string]string{"a": "BindsTo=b", "b": ""}, map[string][]id.Node{"a": {1}, "b": {node}})
		if got := g.separated(&api.ServiceState{}, r); len(got) != want {
			t.Errorf("b on node %d: %q", node, got)
		}
	}
}

// A group starts on its new node only after all members have stopped on the old one.
func TestGroupMoves(t *testing.T) {
	s := clone(api.ServiceState{Units: map[string]api.ServiceUnit{"db": {Place: "any"}, "part": {Place: "any"}},
		Held: map[string][]id.Node{"db": {1}, "part": {1}}, Moved: map[string]id.Node{"db": 3},
		Follows: map[string]string{"part": "db"}})
	around, both := Around{Able: []id.Node{1, 2, 3}}, []string{"db", "part"}
	for _, name := range both {
		moveFollowers(&s, around)
		if take, _ := Decide(&s, 3, around); len(take) > 0 {
			t.Errorf("%v start before %s has stopped", take, name)
		}
		hold(&s, name, 1, false)
	}
	if take, _ := Decide(&s, 3, around); !slices.Equal(take, both) {
		t.Errorf("%v start", take)
	}
}
