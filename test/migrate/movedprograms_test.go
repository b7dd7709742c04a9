package migrate_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// roam defines a shell function that migrates $P at random moments while a command runs, until $P has visited every
// node. The command must run until /srv/enough exists. After a refusal, roam waits for the current round of work to
// end, so that one slow transaction counts as one refusal.
const roam = harness.DialogPrelude + `roam() { rm -f /srv/enough; ("$@") 3>&- & W=$!; made=0
until [ $made = 6 ]; do sleep 0.0$(shuf -n1 -i1-9); migrate $(((made + 1) % 3 + 1)) $P >/dev/null 2>>$D/refused && made=$((made + 1)) ||
{ rm -f $D/round; while [ ! -e $D/round ] && kill -0 $W 2>/dev/null; do sleep 0.01; done; }
[ $(wc -l <$D/refused) -lt 20 ] || { cat $D/refused; break; }; done; : >/srv/enough; wait $W; }
work() { n=0; until [ -e /srv/enough ]; do "$@" || return; n=$((n + 1)); : >$D/round; done; }
`

// TestMovedPrograms: real programs migrate under load.
func TestMovedPrograms(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "nouns.c")
	c.Expect(nil, roam+`ln -sf $(which redis-check-rdb) /srv/redis-server; cd /srv; run ./redis-server --save '' --protected-mode no --logfile /dev/null
cli() { onnode 3 redis-cli -h `+lab.Addr(1)+` "$@" </dev/null; }; until cli ping >/dev/null 2>&1; do sleep 0.01; done
redis-cli -r -1 -i 0.001 incr kept >$D/kept 3>&- & K=$!
count() { work cli -r 50 incr some >/dev/null && [ $(cli get some) = $((50 * n)) ] && echo all counted; }
roam count; kill $K; wait $K 2>/dev/null; echo $?; awk '$1 != NR' $D/kept | head -n -1; cli shutdown; end`, "^all counted\n143\nstatus 0\n$")

	// Between its transactions it has no lock.
	c.Expect(nil, roam+`cd /srv; run sqlite3 /srv/db; ask 'create table t(x unique); select 1;'
insert() { ask 'insert into t select randomblob(200) from generate_series(1, 100); select 1;' >/dev/null; sleep 0.02; }
fill() { exec 3>$D/in; work insert; ask "select count(*) = 100 * $n from t;"; ask 'pragma integrity_check;'; }; roam fill; end`, "^1\n1\nok\nstatus 0\n$")

	// A compiler migrates with its driver and produces the same object file.
	c.Expect(nil, harness.DialogPrelude+`cd /srv; export TMPDIR=/srv; (echo '#include "/srv/waits"'; seq -f 'int f%g(int x) { return x * x / 77 + 1; }' 300) >many.c
: >waits; gcc -O2 -c many.c -o want.o; rm waits; mkfifo waits; run setsid gcc -O2 -c many.c -o got.o
until pgrep -xg $P cc1 >/dev/null; do sleep 0.01; done; migrate -g 2 $P | wc -l; onnode 2 sh -c ': >/srv/waits'; end; cmp want.o got.o`, "^2\nstatus 0\n$")

	if !allMoves() {
		t.Log("skipped: perf, nginx, a JVM and node; `make test-all AREA=migrate` installs them")
		return
	}
	c.Expect(nil, `P=$(onnode 2 sh -c 'setsid sh -c "while :; do :; done" </dev/null >/dev/null 2>&1 & echo $!')
perf stat -x, -e task-clock -p $P sleep 0.2 2>&1; kill $P`, `^\d*[1-9].*,task-clock,`)
	// perf writes to a shared or a node-local file, which its child also has open until it executes the command.
	// It can warn that a lab, which lacks CAP_SYSLOG, hides the kernel's symbols.
	for _, dir := range []string{"/srv", "/tmp"} {
		c.Expect(nil, `P=$(onnode 2 sh -c 'setsid sha1sum /dev/zero </dev/null >/dev/null 2>&1 & echo $!'); cd `+dir+`; export HOME=/srv
perf record -o data -e cpu-clock -p $P sh -c 'sleep 1; echo done' 2>&1; echo $?; kill $P; perf script -i data -F comm,pid | sort -u | sed "s/$P/P/"`,
			`^(?s:WARNING: Kernel address maps .*\n)?done\n(\[ perf record: .*\n){2}0\n *sha1sum +P *\n$`)
	}
	const get = `get() { onnode 3 curl -sSf http://$HOST:8080/nouns </dev/null | cmp - /srv/nouns; }
until get 2>/dev/null; do sleep 0.1; done; all() { work get && echo all served; }; roam all; kill $P; end 2>/dev/null`
	for _, server := range []string{
		`echo 'daemon off; master_process off; pid /srv/pid; events {} http { access_log /srv/log; server { listen 8080; root /srv; } }' >conf
run nginx -c /srv/conf -e /srv/errors`,
		`run node -e 'require("http").createServer((q, r) => require("fs").createReadStream("/srv" + q.url).pipe(r)).listen(8080)'`,
		// This cluster does not share /tmp, where a JVM maps its counters. TestRollingReboot has a default JVM.
		`cat >S.java <<E
class S { public static void main(String[] a) throws Exception {
var s = com.sun.net.httpserver.HttpServer.create(new java.net.InetSocketAddress(8080), 0);
s.createContext("/", x -> { x.sendResponseHeaders(200, 0); java.nio.file.Files.copy(java.nio.file.Path.of("/srv/nouns"), x.getResponseBody()); x.close(); });
s.start(); } }
E
run java -XX:-UsePerfData S.java`,
	} {
		c.Expect(nil, roam+"cd /srv; HOST="+lab.Addr(1)+"; "+server+"\n"+get, "^all served\nstatus (0|143)\n$")
	}
}

// walWorkers starts three processes that count in one SQLite database in WAL mode, until there is a file named stop.
const walWorkers = `import os, sqlite3, time
def connect(): return sqlite3.connect("db", timeout=60, isolation_level=None)
db = connect(); db.executescript("pragma journal_mode=wal; create table t(n); insert into t values(0)"); db.close()
for me in range(3):
    if not os.fork():
        db, n = connect(), 0
        while not os.path.exists("stop"):
            db.execute("update t set n = n + 1"); n += 1
            if n == 1: print(os.getpid(), file=open(f"ready{me}", "w"), flush=True)
            time.sleep(0.02)
        print(n, file=open(f"count{me}", "w"), flush=True); os._exit(0)
statuses = [os.wait()[1] for _ in range(3)]
total = sum(int(open(f"count{me}").read()) for me in range(3))
print(statuses, connect().execute("select *, (select n from t) - ? from pragma_integrity_check", [total]).fetchall())`

// TestSharedWALDatabase: processes that share a database in WAL mode migrate alone and as a job, and lose no update.
func TestSharedWALDatabase(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Script(2, "cd /srv; cat >workers.py <<'END'\n"+walWorkers+`
END
setsid -f /usr/bin/python3 workers.py </dev/null >result 2>&1`)
	c.WaitOutput(1, "cat /srv/ready* | wc -l", "3")
	c.Expect(nil, `cd /srv; p=$(cat ready0)
for move in "migrate 1 $p" "migrate 2 $p" "ssi drain 2" "ssi undrain 2"; do $move >log || cat log; where_pid $p; done
: >stop`, "^1\n2\n1\n2\n$")
	c.WaitOutput(1, "cat /srv/result", "[0, 0, 0] [('ok', 0)]")
}
