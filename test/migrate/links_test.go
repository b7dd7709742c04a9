package migrate_test

import (
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestLinksOfNodes: every node sees the links of the others, and in
// /proc/cluster/events when one went down and came up.
func TestLinksOfNodes(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("lan"))
	link := regexp.MustCompile(`(?m)^2 +(\S+) +up +\S+ +10\.\S+ +\d+ +\d+ +interconnect$`).FindStringSubmatch(c.Must(1, "cluster", "-v"))
	if link == nil {
		t.Fatalf("node 1 does not see the link of node 2:\n%s", c.Must(1, "cluster", "-v"))
	}
	if out := c.Must(1, "cluster", "--json"); !strings.Contains(out, `"carrier_losses"`) {
		t.Errorf("cluster --json has no links:\n%s", out)
	}
	epoch := c.WaitStatus(1, "a status", func(*api.ClusterStatus) bool { return true }).Transition
	// The daemon does not report a change that is undone before it looks. It queues what it has seen in links.json.
	c.Must(2, "sh", "-c", `ip link set $0 down
until grep -qs '"state":"down"' /run/ssi/links.json; do sleep 0.01; done; ip link set $0 up`, link[1])
	events := ""
	defer func() { t.Log(events) }()
	testkit.Eventually(c.T, "node 1 learns of the link", func() bool {
		var status int
		events, status = c.Try(1, "onnode", "1", "cat", "/proc/cluster/events")
		return status == 0 && regexp.MustCompile(`(?m)^- +\S+ +2 +up +down +link `+link[1]+`\r?\n- +\S+ +2 +down +up +link `+link[1]+`\r?\n`).MatchString(events)
	})
	if s := c.WaitStatus(1, "a status", func(*api.ClusterStatus) bool { return true }); s.Transition != epoch {
		t.Errorf("transition %d, before it was %d", s.Transition, epoch)
	}
}

// TestFilesOfNodes: a node's status files are fetched again on every open.
func TestFilesOfNodes(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	uptime := []string{"onnode", "1", "cat", "/cluster/node2/proc/uptime"}
	first := c.Must(1, uptime...)
	testkit.Eventually(c.T, "time goes on on node 2", func() bool { return c.Must(1, uptime...) != first })
}
