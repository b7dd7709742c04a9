package migrate_test

import (
	"path/filepath"
	"testing"

	"ssi/internal/api"
	"ssi/test/harness"
)

// TestPostgreSQLOutlivesReboot: an ordinary user's server and its clients keep their PIDs, shared memory and
// transactions while their nodes reboot.
func TestPostgreSQLOutlivesReboot(t *testing.T) {
	t.Parallel()
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pg_ctl")
	if len(found) == 0 {
		t.Skip("skipped: PostgreSQL is not installed")
	}
	c := harness.StartCFS(t, 3, harness.WithProfile("wan"))
	c.Script(1, "useradd -s /bin/sh worker; install -d -o worker /srv/w")
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	// Only the user postgres may write to Debian's directory for the socket.
	worker := "cd /srv/w; export PATH=" + filepath.Dir(found[0]) + ":$PATH PGHOST=localhost PGDATABASE=postgres; " +
		`as() { setpriv --reuid=worker --regid=worker --clear-groups "$@"; }; `
	c.Script(2, worker+`set -e; as initdb -N db; as pg_ctl -D db -l log -o '-k /tmp' start </dev/null; as pgbench -iq 2>&1
as sh -c 'setsid -f pgbench -c 2 -R 50 -T 3000 </dev/null >bench 2>&1'`)
	progress := func() {
		before := c.Script(2, worker+"as psql -Atc 'select count(*) from pgbench_history'")
		c.WaitOutput(2, worker+"as psql -Atc 'select count(*) > "+before+" + 5 from pgbench_history'", "t")
	}
	const list = "pgrep -u worker -f 'pgbench|bin/postgres|checkpointer|walwriter'; ls /dev/shm; ipcs -m | cut -c-50"
	progress()
	before := c.Script(2, list)

	c.Script(1, "ssi reboot --rolling --node 2 --node 3")
	c.ExpectEqual("the processes and the shared memory", c.Script(2, list), before)
	progress()
	c.ExpectEqual("the balances", c.Script(2, worker+`as psql -Atc 'select (select sum(abalance) from pgbench_accounts) =
(select sum(delta) from pgbench_history)'`), "t")
	c.ExpectEqual("the errors", c.Script(2, "cat /srv/w/log /srv/w/bench | grep -Ei 'error|fatal|warning' || true"), "")
	c.ExpectEqual("what the server leaves behind",
		c.Script(2, worker+"pkill pgbench; as pg_ctl -s -D db stop; ls /dev/shm; ipcs -m | grep worker || true"), "")
}
