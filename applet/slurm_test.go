package applet

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"ssi/internal/api"
)

func TestSlurmConf(t *testing.T) {
	status := &api.ClusterStatus{Name: "Lab", Nodes: []api.NodeInfo{
		{Node: 1, Name: "n1.example.org", Addr: "10.0.0.1:1985", State: api.Up},
		{Node: 2, State: api.Down}, {Node: 3, State: api.Up}, {Node: 4, Role: api.RoleWitness},
	}}
	loads := []api.Load{{Node: 1, CPUs: 8, MemTotal: 1000 << 20}, {Node: 3, Error: "timeout"}}
	text, omitted, err := slurmConf(status, loads, netip.MustParseAddr("10.0.0.50"))
	if err != nil || !strings.Contains(text, "\nSlurmctldHost=localhost(10.0.0.50)\n") ||
		!strings.HasSuffix(text, "\nNodeName=n1 NodeAddr=10.0.0.1 CPUs=8 RealMemory=950\n") {
		t.Errorf("got %v:\n%s", err, text)
	}
	if want := []string{"node 2 is left out: it is DOWN", "node 3 is left out: timeout"}; !slices.Equal(omitted, want) {
		t.Errorf("omitted %q, want %q", omitted, want)
	}
	if _, _, err := slurmConf(status, loads, netip.MustParseAddr("10.0.0.1")); err == nil {
		t.Error("the address of a node was accepted for the controller")
	}
	status.Nodes[0].Others = []string{"10.1.0.1:1985"}
	if _, _, err := slurmConf(status, loads, netip.MustParseAddr("10.1.0.1")); err == nil {
		t.Error("the second address of a node was accepted for the controller")
	}
}

// Slurm does not start with a file that names a node twice.
func TestSlurmConfShortNames(t *testing.T) {
	status := &api.ClusterStatus{Nodes: []api.NodeInfo{{Node: 1, Name: "n1.a.org"}, {Node: 2, Name: "n1.b.org"}}}
	text, omitted, err := slurmConf(status, []api.Load{{Node: 1}, {Node: 2}}, netip.MustParseAddr("10.0.0.50"))
	want := []string{`node 2 is left out: node 1 has the same short name, "n1"`}
	if err != nil || strings.Count(text, "NodeName=n1 ") != 1 || !slices.Equal(omitted, want) {
		t.Errorf("got %v, omitted %q:\n%s", err, omitted, text)
	}
}
