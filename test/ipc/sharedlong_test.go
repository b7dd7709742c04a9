package ipc_test

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestIPCSegmentOfPostgres: a server with all its buffers in a segment keeps serving remote clients while the segment
// is shared, is read by another node, and becomes native again.
func TestIPCSegmentOfPostgres(t *testing.T) {
	testkit.Rotate(t)
	programs, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pgbench")
	if len(programs) == 0 {
		t.Skip("skipped: needs the package postgresql")
	}
	c := startSharing(t, 2)
	c.Expect(harness.Nobody(), harness.SharedPrelude+`PATH=`+filepath.Dir(programs[0])+`:$PATH; export PGHOST=10.85.0.1 PGDATABASE=postgres LC_ALL=C; set -e
initdb -N -A trust $D/db >/dev/null; echo 'host all all all trust' >>$D/db/pg_hba.conf
pg_ctl -s -D $D/db -l $D/log -o "-k $D -h 10.85.0.1 -F -B 16MB -c shared_memory_type=sysv" start; pgbench -iq 2>/dev/null
i=$(awk 'NR == 7 { print $2 }' $D/db/postmaster.pid)
work() { onnode 2 pgbench -n -c 3 -t 100 | grep -o 'processed.*'; }
work & on 2 readonly time-stream >/dev/null; wait $!
run onnode 2 $S $i readonly say here line time-stream line time-stream; read x <&4; work & ask >/dev/null; wait $!; ask >/dev/null; end
while grep -q ' ui ' /proc/$(head -1 $D/db/postmaster.pid)/smaps; do sleep 0.1; done; work
psql -Atc 'select count(*), sum(delta) = (select sum(abalance) from pgbench_accounts) from pgbench_history'
pg_ctl -s -D $D/db stop; ipcs -m | grep -c ^0x || grep -c 'FATAL\|PANIC\|ERROR' $D/log || true`,
		`^(processed: 300/300\n){2}status 0\nprocessed: 300/300\n900\|t\n0\n0\n$`)
}

// TestIPCPagesUnderKills: daemons are killed and connections broken at random while three nodes attach a segment and
// count in it. No process fails, and no increment is lost.
func TestIPCPagesUnderKills(t *testing.T) {
	c := startSharing(t, 3)
	rng := rand.New(rand.NewPCG(1, 2))
	rounds := harness.Rounds(6, 30)
	for round := range rounds {
		i, victim := segment(c, 1, 65536), id.Node(1+rng.IntN(3))
		for n := id.Node(1); n <= 3; n++ {
			c.StartJob(n, fmt.Sprint("count", round), "for k in 1 2 3 4 5; do /srv/shared "+i+" attach forks 4096 10 detach 2>&1 || echo failed; done")
		}
		testkit.Must(t, retry.Pause(t.Context(), time.Duration(rng.IntN(100))*time.Millisecond)) // a random moment
		kills := round%3 != 0
		if kills {
			c.KillDaemon(victim, "iod")
		} else {
			c.Script(victim, "ss -K -t state established >/dev/null")
		}
		said := ""
		for n := id.Node(1); n <= 3; n++ {
			said += c.WaitJob(n, fmt.Sprint("count", round))
		}
		if sum := c.Script(1, "/srv/shared "+i+" attach get 4096; ipcrm -m "+i); said != "" || sum != "300" {
			t.Errorf("round %d, node %d, killed: %v: the sum is %s; they said %q", round, victim, kills, sum, strings.Fields(said))
		}
	}
}

// TestIPCPagesCutOff: a node that loses contact with the cluster stops reading its copy of a page that others write.
func TestIPCPagesCutOff(t *testing.T) {
	c := startSharing(t, 3)
	i := segment(c, 1, 4096)
	c.Script(1, "/srv/shared "+i+" attach put 0 1")
	holds(c, 3, "reader", i, "attach get 0", "get 0")
	for _, n := range []id.Node{1, 2} {
		testkit.Must(t, c.Cut(c.Context(), 3, n, false))
	}
	c.ExpectEqual("the home", c.Script(1, "/srv/shared "+i+" attach put 0 2 get 0"), "2")
	c.Must(3, "sh", "-c", "echo >/run/reader.in")
	c.WaitConsoleOutput(3, "cat /proc/$(pgrep -nx shared)/wchan", "handle_userfault")
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.ExpectEqual("the reader", c.WaitJob(3, "reader"), "1\nready\nSIGBUS")
}
