package ipc_test

import (
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestIPCSocketPrograms: servers that know nothing of ssi have their sockets on CFS, and their clients on other nodes.
func TestIPCSocketPrograms(t *testing.T) {
	testkit.Long(t, "it starts real servers")
	c := harness.StartCFS(t, 3, harness.LocalTmp)
	c.Install("unixsockets.py", "unixways.c")
	c.Subtest("redis", func(c *harness.Cluster) {
		c.NeedProgram("redis-server")
		c.Expect(nil, `cd /srv; cli="redis-cli -s /srv/redis.sock"
onnode -n 2 redis-server --port 0 --unixsocket /srv/redis.sock --save '' >/dev/null & P=$!
until $cli set k v 2>/dev/null; do sleep 0.05; done; onnode 3 $cli get k
onnode 3 redis-benchmark -s /srv/redis.sock -t incr -n 5000 -c 50 -q >/dev/null; $cli get counter:__rand_int__
migrate 3 $P >/dev/null; for n in 1 2 3; do onnode $n $cli get k; done; $cli shutdown; wait`, "^OK\nv\n5000\nv\nv\nv\n$")
	})
	c.Subtest("postgres", func(c *harness.Cluster) {
		c.NeedProgram("pg_createcluster")
		c.Expect(nil, `cd /srv; install -d -o postgres pg; PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
pg() { setpriv --reuid=postgres --regid=postgres --init-groups "$@"; }; export PGHOST=/srv/pg
pg initdb -N -A peer pg/data >/dev/null; pg pg_ctl -sw -D pg/data -l pg/log -o "-k $PGHOST -h ''" start
pg onnode 2 psql -Atc 'select current_user'; onnode 2 psql -U postgres -c '' 2>&1 | grep -o 'Peer authentication failed'
pg onnode 3 pgbench -iq 2>/dev/null; pg onnode 2 pgbench -nC -c 4 -t 50 | grep -o 'processed: .*'
pg onnode 3 pg_dump -t pgbench_history | grep -c '^[0-9]'; pg pg_ctl -sw -D pg/data stop`,
			"^postgres\nPeer authentication failed\nprocessed: 200/200\n200\n$")
	})
	c.Subtest("32 bits and io_uring", func(c *harness.Cluster) {
		want := c.Script(1, "/srv/unixways serve /tmp/ways; /srv/unixways try /tmp/ways")
		c.T.Log("on one node:", want)
		c.Expect(nil, "cd /srv; onnode -n 2 ./unixways serve ways; ./unixways try ways", "^"+want+"\n$")
	})
	c.Subtest("from each node", func(c *harness.Cluster) {
		for _, nodes := range []string{"2 3 1", "3 1 2", "2 2 2"} {
			unixCases(c, "/srv/"+strings.ReplaceAll(nodes, " ", ""), nodes)
		}
	})
	c.Subtest("a shared disk", unixSharedDisk)
}

// unixSharedDisk: a connection and a listener outlive a move of the server of their file system.
func unixSharedDisk(c *harness.Cluster) {
	image := c.T.TempDir() + "/image"
	testkit.Must(c.T, exec.Command("mkfs.ext4", "-q", image, "64M").Run())
	c.AttachDisk(harness.LoopDevice(c.T, image), 1, 2, 3)
	c.MountShared("rw")
	unixCases(c, "/srv/d/cases", "3 1 2", "stream", "names", "datagrams", "datagram_replies",
		"descriptors", "fifo_blocking", "fifo_atomic")
	c.Expect(nil, `cd /srv; ./unixways serve d/s; mkfifo d/f; cat d/f & onnode -n 2 sh -c 'exec >d/f; echo before
ssi cfs move /srv/d 3 >/dev/null; echo after; ./unixways try d/s | grep -c refused'; wait`, "^before\nafter\n0\n$")
}

// TestIPCTimesSockets measures unix sockets on CFS, compared with one in a tmpfs and with TCP.
func TestIPCTimesSockets(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-ipc` runs it")
	}
	c := harness.StartCFS(t, 2, harness.LocalTmp)
	c.Install("unixtimes.c")
	c.Script(1, "for at in /srv/s /tmp/s 10.85.0.1; do setsid /srv/unixtimes serve $at; done")
	for _, row := range []struct{ what, command, plain, budget string }{
		{"connect on one node, µs", "/srv/unixtimes connect", "/tmp/s", "1.03 times at most"},
		{"connect between nodes, µs", "onnode 2 /srv/unixtimes connect", "10.85.0.1", "none"},
		{"round trip between nodes, µs", "onnode 2 /srv/unixtimes trip", "10.85.0.1", "1.5 times at most"},
		{"stream between nodes, MB/s", "onnode 2 /srv/unixtimes stream", "10.85.0.1", "500 at least"},
	} {
		var figures [2][]float64
		for i := range 6 {
			f, err := strconv.ParseFloat(c.Script(1, row.command+" "+[]string{"/srv/s", row.plain}[i%2]), 64)
			testkit.Must(t, err)
			figures[i%2] = append(figures[i%2], f)
			slices.Sort(figures[i%2])
		}
		ours, plain := figures[0][1], figures[1][1]
		t.Logf("%-29s %8.1f, to %-9s %7.1f: %6.2f times; budget: %s", row.what, ours, row.plain, plain, ours/plain, row.budget)
	}
	µs := lowest(remoteCallFloor(c), func() float64 { return microseconds(c, false, "onnode 2 /srv/unixtimes connect /srv/s") })
	t.Logf("%-29s %8.1f, floor %14.1f: %6.2f times; budget: 30 times at most", "connect between nodes, µs", µs[1], µs[0], µs[1]/µs[0])
}
