package monitor

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
)

func TestFencedNodeOmitsOutdatedMetrics(t *testing.T) {
	s := scrape{
		Status:   &api.ClusterStatus{Self: 1, Nodes: []api.NodeInfo{{Node: 1, State: api.Up}, {Node: 2, State: api.Up}}},
		Services: api.ServiceState{Units: map[string]api.ServiceUnit{"db": {}}}}
	var b strings.Builder
	testkit.Must(t, s.write(&b))
	if wrong := regexp.MustCompile(`ssi_node_(up|state){.* 1\n|.*node="2"|ssi_service.*`).FindString(b.String()); wrong != "" {
		t.Errorf("it exports %s", wrong)
	}
}

func TestAlertRules(t *testing.T) {
	testkit.Program(t, "promtool")
	if out, err := exec.Command("promtool", "test", "rules", "testdata/alerts_test.yml").CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
