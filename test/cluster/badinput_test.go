package cluster_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestNoSuchNode checks commands for a node that never existed and for a node that is off.
func TestNoSuchNode(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	for _, test := range []struct {
		status int
		says   string
		args   []string
	}{
		{255, "node 99", []string{"onnode", "99", "true"}},
		{2, "128", []string{"onnode", "128", "true"}},
		{1, "nosuch", []string{"clusternode_getstate", "nosuch"}},
		{1, "99", []string{"clusternode_setstate", "99", "SHUTDOWN"}},
		{1, "node 1", []string{"clusternode_setstate", "1", "DOWN"}},
	} {
		out, status := c.Try(1, test.args...)
		if status != test.status || !strings.Contains(out, test.says) {
			t.Errorf("%v: status %d and %q, want %d and a line with %q", test.args, status, out, test.status, test.says)
		}
	}
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	out, status := c.Try(1, "onnode", "3", "true")
	if status != 255 || !strings.Contains(out, "node 3") {
		t.Errorf("onnode of a dead node: status %d, %q", status, out)
	}
	harness.ExpectOneLine(t, "onnode of a dead node", out)
}

// TestFullDisk fills a voter's disk. The voter reports it and stops participating while the others continue. Once
// there is space, it rejoins with all data.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, func(o *lab.Options) { o.Disk = 64 << 20 })
	c.Must(3, "sh", "-c", "dd if=/dev/zero of=/var/filler bs=64k 2>/dev/null; dd if=/dev/zero of=/var/filler2 bs=1 2>/dev/null; sync; true")
	value := strings.Repeat("x", 4096)
	for i := range 600 { // more than a log segment has preallocated
		if i%100 == 0 {
			s, err := harness.Call[api.ClusterStatus](c.Context(), c, 1, api.MethodClusterStatus, api.StatusParams{})
			testkit.Must(c.T, err)
			if info, _ := s.Find(3); info.State == api.Down {
				break
			}
		}
		_, err := harness.Call[api.RegistryWriteReply](c.Context(), c, 1, api.MethodRegistryPut, api.RegistryPutParams{Key: "/full", Value: []byte(value)})
		testkit.Must(c.T, err)
	}
	c.Must(1, "clreg", "put", "/while-full", "written")
	c.WaitState(1, 1, api.Up)
	c.Must(3, "rm", "-f", "/var/filler", "/var/filler2")
	c.WaitState(1, 3, api.Up)
	c.WaitStatus(3, "serving", func(s *api.ClusterStatus) bool { return s.Serving })
	if got := c.Must(3, "clreg", "get", "/while-full"); got != "written\n" {
		t.Errorf("node 3 has room again and reads %q", got)
	}
}

// TestDamagedLog flips bytes in the log of a voter: it refuses to start, says why and what to do, never starts empty,
// and `cluster rejoin` repairs it.
func TestDamagedLog(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	c.Must(1, "clreg", "put", "/a", "1")
	c.Must(3, "sh", "-c", `for f in /var/lib/ssi/raft/r-*/log-*; do printf 'damaged!' | dd of=$f bs=1 seek=700 conv=notrunc 2>/dev/null; done; pkill -9 -xf 'ssi node'`)
	c.WaitState(1, 3, api.Down)
	c.WaitStatus(1, "the reason", func(*api.ClusterStatus) bool {
		out, status := c.Try(3, "clusternode_num")
		return status == 1 && strings.Contains(out, "log") && strings.Contains(out, "cluster rejoin")
	})
	out, _ := c.Try(3, "clusternode_num")
	harness.ExpectOneLine(t, "a damaged log", out)
	c.Must(3, "cluster", "rejoin")
	c.WaitState(1, 3, api.Up)
	if got := c.Must(3, "clreg", "get", "/a"); got != "1\n" {
		t.Errorf("node 3 rejoined and reads %q", got)
	}
}

// TestGarbage sends scans, random bytes and partial handshakes to the cluster's port. They neither disturb the cluster
// nor flood its log.
func TestGarbage(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("lan"))
	c.Must(2, "bash", "-c", `for i in $(seq 60); do
		exec 3<>/dev/tcp/10.85.0.1/1985; head -c 300 /dev/urandom >&3; exec 3>&-
		exec 3<>/dev/tcp/10.85.0.1/1985; printf 'GET / HTTP/1.0\r\n\r\n' >&3; exec 3>&-
		exec 3<>/dev/tcp/10.85.0.1/1985; exec 3>&-
	done; true`)
	c.Must(1, "onnode", "2", "true")
	c.Must(2, "clreg", "put", "/after", "garbage")
	var b strings.Builder
	testkit.Must(c.T, c.Logs(c.Context(), 1, false, &b))
	if n := strings.Count(b.String(), "10.85.0.2:"); n > 20 {
		t.Errorf("180 connections of a stranger left %d lines in the log", n)
	}
}
