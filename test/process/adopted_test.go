package process_test

import (
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestAdopted makes nodes of machines whose daemon is already running. The very next command must find the node
// serving.
func TestAdopted(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	forget(c, 2)
	for range 3 { // the daemon polls for its files, so one round could pass by luck
		forget(c, 1)
		c.Must(1, "sh", "-c", "cluster init --name web && cluster token --node 2 >/run/token")
	}
	token := c.Must(1, "cat", "/run/token")
	if out := c.Must(2, "sh", "-c", `echo "$0" | cluster join && onnode 1 uname -n && clusternode_num`, token); !strings.HasSuffix(out, "\nnode1\n2\n") {
		t.Errorf("the node that joined: %q", out)
	}
	// The node creates another cluster, and stops answering for the old one.
	if out := c.Must(2, "sh", "-c", "cluster init --name other --force && clustername"); !strings.HasSuffix(out, "\nother\n") {
		t.Errorf("the cluster founded by force: %q", out)
	}
}

// forget makes node n a machine without a cluster whose daemon runs.
func forget(c *harness.Cluster, n id.Node) {
	c.T.Helper()
	c.Must(n, "sh", "-c", "rm -rf /var/lib/ssi/* /etc/ssi/join; pkill -9 -xf 'ssi node'; true")
	testkit.Eventually(c.T, "no cluster", func() bool {
		out, _ := c.Try(n, "cluster")
		return strings.Contains(out, "not a node of a cluster yet")
	})
}
