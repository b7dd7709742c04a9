package monitor

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/monitor/health"
)

func TestHistory(t *testing.T) {
	var h History
	at := func(sample int) time.Time { return time.Unix(1e9/step*step+int64(sample*step)+1, 0) }
	for i, next := range []struct {
		sample int
		want   string
	}{{0, "[0]"}, {1, "[0 1]"}, {1, "[0 2]"}, {4, "[0 2 -1 -1 3]"}, {2, "[0 2 4]"}, {9999, "[5]"}, {-9999, "[6]"}} {
		if h = h.with(at(next.sample), i, 50); fmt.Sprint(h.Load) != next.want || len(h.Memory) != len(h.Load) {
			t.Errorf("at %d: %+v, want %s", next.sample, h, next.want)
		}
	}
	for i := range 2 * samples {
		h = h.with(at(i), i, 50)
	}
	if len(h.Load) != samples || h.Load[0] != samples {
		t.Errorf("after two hours: %v", h.Load)
	}
}

// The share of the processor is that of the last seconds, however often it is asked for.
func TestCensus(t *testing.T) {
	var c census
	for _, s := range []struct{ age, cpu, want int64 }{{10_000, 1000, 10}, {12_000, 3000, 100}, {12_010, 3000, 99},
		{14_000, 3000, 0}, {100_000, 50_000, 50}} {
		got := c.take([]api.Process{{PID: 1}, {PID: 40000, Threads: 1, Age: s.age, UserTime: s.cpu}}, time.UnixMilli(s.age))
		if len(got) != 1 || int64(got[0].CPU) != s.want {
			t.Errorf("%+v: %+v", s, got)
		}
	}
}

func TestChoose(t *testing.T) {
	long := "x" + strings.Repeat("ä", maxCommand) + " Redis"
	got, omitted := choose([]Process{{PID: 1, Command: "redis"}, {PID: 2, CPU: 9, Command: "sh"}, {PID: 3, CPU: 5, Command: long}},
		CardParams{Limit: 1, Search: "REDIS"})
	if len(got) != 1 || omitted != 1 || got[0].Command != long[:maxCommand-1]+"…" {
		t.Errorf("%+v and %d more", got, omitted)
	}
}

// Names stay text, and the dashboard and the manual ask for nothing that there is not.
func TestMetrics(t *testing.T) {
	s := scrape{
		Status: &api.ClusterStatus{Name: "c", Serving: true, Nodes: []api.NodeInfo{{Node: 1, State: api.Down,
			ClockOffset: new(time.Second / 2), Machine: &api.MachineReport{Links: []api.LinkInfo{{Name: "e", Speed: 8}}}}}},
		Storage: Storage{Mirrors: []api.Mirror{{Dir: "/\"}\n\xff", Outdated: 2, Legs: [2]api.MirrorLeg{{Node: 1}, {Node: 2}}}}},
		Services: api.ServiceState{Units: map[string]api.ServiceUnit{"db": {}}, Held: map[string][]id.Node{"db": {1}},
			Failures: []api.ServiceFailure{{}}},
		Ports:    Ports{PortList: api.PortList{Servers: []api.PortServer{{}}}},
		findings: []health.Finding{{Level: health.Warning, Check: health.Node, Node: 1}},
		loads:    api.Loads{Loads: []api.Load{{Node: 1, Value: 150}}},
		facts:    api.Facts{Nodes: []api.NodeFacts{{Node: 1, Disks: []api.DiskUse{{}}, CFS: []api.CFSMount{{}}}, {Node: 2, Error: "no"}}},
	}
	var b strings.Builder
	testkit.Must(t, s.write(&b))
	want := []string{`ssi_node_up{cluster="c",node="1"} 0`, `ssi_node_load_ratio{cluster="c",node="1"} 1.5`,
		`ssi_node_clock_offset_seconds{cluster="c",node="1"} 0.5`, `ssi_link_speed_bytes{cluster="c",node="1",link="e"} 1e+06`,
		`ssi_mirror_leg_good{cluster="c",dir="/\"}\n` + "\uFFFD" + `",node="2"} 0`, `ssi_node_answers{cluster="c",node="2"} 0`,
		`ssi_service_nodes{cluster="c",service="db"} 1`, "# TYPE ssi_cfs_hits_total counter"}
	for _, doc := range []string{"grafana.json", "web.md", "alerts.yml"} {
		text, err := os.ReadFile("../docs/" + doc)
		testkit.Must(t, err)
		for _, name := range regexp.MustCompile(`ssi_\w+[a-z]\b`).FindAllString(string(text), -1) {
			want = append(want, name+"{")
		}
	}
	for _, line := range want {
		if !strings.Contains(b.String(), "\n"+line) {
			t.Errorf("there is no %s", line)
		}
	}
}
