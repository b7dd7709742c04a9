package cluster_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestNamesAndDrain: a machine that joins with a duplicate host name gets a unique name. A name set by `cluster join
// --name` is kept when the node rejoins. A node in SHUTDOWN accepts no work from other nodes, even after a reboot.
func TestNamesAndDrain(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	rejoin := func(args ...string) {
		t.Helper()
		c.Must(1, "cluster", "revoke", "3")
		c.WaitStatus(1, "node 3 is forgotten", func(s *api.ClusterStatus) bool { _, known := s.Find(3); return !known })
		join := append([]string{"sh", "-c", `sed -i /^name/d /etc/ssi/ssi.toml; hostname node1; printf %s "$0" | cluster join --force "$@"`,
			c.JoinToken(api.TokenParams{Node: 3})}, args...)
		c.Must(3, append(join, "10.85.0.1")...)
		c.WaitState(1, 3, api.Up)
	}
	rejoin()
	if got := c.Must(1, "onnode", "node1-3", "clusternode_num"); got != "3\n" {
		t.Errorf("node1-3 is node %q", got)
	}
	rejoin("--name", "db9")
	if got := c.Must(1, "onnode", "db9", "clusternode_num"); got != "3\n" {
		t.Errorf("db9 is node %q", got)
	}

	c.Must(1, "clusternode_setstate", "db9", "SHUTDOWN")
	c.WaitState(3, 3, api.Shutdown)
	c.MustFail(1, 255, []string{"node 3: it is SHUTDOWN and takes no new work"}, "onnode", "db9", "true")
	c.Must(3, "onnode", "3", "true") // local users can still run local and remote commands
	c.Must(3, "onnode", "1", "true")
	c.Script(3, "setsid -f sleep 98771 </dev/null >/dev/null 2>&1")
	c.WaitProcesses(3, "sleep 98771", 1)
	c.Expect(nil, "P=$(pgrep -xf 'sleep 98771'); where_pid $P; kill $P", "^3\n$") // its processes stay visible
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitState(1, 3, api.Shutdown)
	c.MustFail(1, 255, []string{"node 3: it is SHUTDOWN and takes no new work"}, "onnode", "db9", "true")
	c.Must(1, "clusternode_setstate", "3", "UP")
	c.WaitState(3, 3, api.Up)
	c.Must(1, "onnode", "db9", "true")
}
