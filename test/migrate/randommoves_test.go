package migrate_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// wander defines a shell function that migrates the group $P by a plan until $1 migrations succeed. Each step has a
// pause, a node, and a subject: the group, its leader or one member. Refusals go to /tmp/refused.
const wander = `step() { sleep $1; case $3 in group) who="-g $P";; leader) who=$P;;
*) who=$(pgrep -g $P | awk -v n=$3 '{ p[NR] = $1 } END { print p[n % NR + 1] }');; esac; migrate $2 $who 2>>/tmp/refused; }
wander() { made=0; : >/tmp/refused; for s in $PLAN; do case $(IFS=,; set -- $s; unset IFS; step "$@") in *"has moved"*) made=$((made + 1));; esac
[ $made = $1 ] || [ ! -d /proc/$P ] && break; done; [ $made = $1 ] || { echo only $made moves; cat /tmp/refused; }; : >/srv/enough; }
`

// plan returns the steps for wander, with spare steps to allow for refusals.
func plan(random *rand.Rand, moves int, who ...string) string {
	var steps []string
	for range 10*moves + 30 {
		goes := who[random.IntN(len(who))]
		if goes == "any" {
			goes = strconv.Itoa(random.IntN(100))
		}
		steps = append(steps, fmt.Sprintf("0.%03d,%d,%s", random.IntN(80), 1+random.IntN(3), goes))
	}
	return "PLAN='" + strings.Join(steps, " ") + "'\n"
}

// workloads do the same work repeatedly until /srv/enough exists, and print the same line for each round.
var workloads = []struct {
	name, command string
	long          bool
}{
	{"pipelines", `bash -c 'set -o pipefail; while seq 100000; sleep 0.1; [ ! -e /srv/enough ]; do :; done | tr 0-9 a-j | gzip -1 | gzip -d |
tr a-j 0-9 | awk "{ sum = (sum * 31 + \$1) % 1000003 } NR % 100000 == 0 { print sum; sum = 0 } END { if (sum) exit 1 }" | uniq'`, false},
	{"python", `/usr/bin/python3 -uc '
import hashlib, os, subprocess, concurrent.futures as f
def job(n):
    return subprocess.run(["sh", "-c", "sleep 0.2; tac; exit 3"], input=b"%d\n" % n * 50000, capture_output=True)
with f.ThreadPoolExecutor(2) as pool:
    while True:
        print(hashlib.md5(repr([(j.returncode, j.stdout) for j in pool.map(job, range(4))]).encode()).hexdigest())
        if os.path.exists("/srv/enough"): break'`, false},
	{"make", `sh -c 'cd /srv/tree; export TMPDIR=/srv; while make -sBj2 CFLAGS="-O2 -w" $(ls *.c | sed s/c$/o/) || exit
cat *.o | md5sum; [ ! -e /srv/enough ]; do :; done'`, true},
}

// TestRandomMoves: real programs give unchanged results while their processes migrate at random, alone and together.
// SSI_TEST_SEED repeats a plan.
func TestRandomMoves(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	seed, err := strconv.ParseUint(os.Getenv("SSI_TEST_SEED"), 10, 64)
	if err != nil {
		seed = rand.Uint64()
	}
	t.Logf("SSI_TEST_SEED=%d", seed)
	c, moves := harness.Start(t, 3, harness.WithProfile("wan"), func(o *lab.Options) { o.Root = "/" }), 4
	if c.Install("nouns.c"); allMoves() {
		moves = 15
		c.Expect(nil, "mkdir /srv/tree; cd /srv/tree; cp $(go env GOROOT)/src/runtime/cgo/*.[ch] .; "+
			"for f in *.c; do gcc -w -c $f 2>/dev/null || rm $f; done; rm *.o; ls *.c | tail -n +9 | xargs rm -f", "^$")
	}
	try := func(name, script, want string, moves int, who ...string) {
		t.Run(name, func(t *testing.T) {
			c := c.For(t)
			c.Expect(nil, plan(rand.New(rand.NewPCG(seed, 0)), moves, who...)+harness.DialogPrelude+wander+
				fmt.Sprintf("rm -f /srv/enough; MOVES=%d; ", moves)+script, want)
			t.Logf("refused:\n%s", c.Must(1, "sh", "-c", `sed 's/[0-9]\{4,\}/N/g' /tmp/refused | sort | uniq -c`))
		})
	}
	try("nouns", `run /srv/nouns /srv; ask; (until [ -e /srv/enough ]; do ask; done >$D/said) & W=$!
wander $MOVES; wait $W; uniq $D/said; end`, "^ok\nok\nstatus 42\n$", 10, "leader")
	// A socket that sends SIGIO, as in the nginx master. Migration is refused if the process is not its owner.
	const async = `run /usr/bin/python3 -uc 'import fcntl, os, signal as s, socket, sys
a, b = socket.socketpair(); s.pthread_sigmask(s.SIG_BLOCK, [s.SIGIO]); fcntl.fcntl(a, fcntl.F_SETFL, os.O_ASYNC)
for owner in sys.stdin:
    fcntl.fcntl(a, fcntl.F_SETOWN, int(owner)) if owner.strip() else b.send(b"x")
    print(bool(s.sigtimedwait([s.SIGIO], 0)))'; `
	c.ExpectStatus(harness.Nobody(), harness.DialogPrelude+async+"ask $P; ask; for n in 2 3 1; do migrate $n $P >/dev/null; ask; done; ask 1; migrate 3 $P; end",
		0, "^False\n(True\n){4}False\nstatus 0\n$", `^migrate: .* it sends its signals to another process or a group, 1 \(F_SETOWN\)\n$`)
	for _, w := range workloads {
		if w.long && !allMoves() {
			continue
		}
		want := c.RunLogin(1, "", "sh", "-c", ": >/srv/enough; "+w.command)
		if want.Status != 0 || want.Stdout == "" {
			t.Fatalf("%s, not moved: %+v", w.name, want)
		}
		script := "run setsid " + w.command + "; wander $MOVES; end >$D/said; uniq $D/said"
		same := "^" + regexp.QuoteMeta(want.Stdout) + "status 0\n$"
		try(w.name, script, same, moves, "group", "leader", "any")
		if allMoves() {
			try(w.name+"-group", script, same, moves, "group")
		}
	}
	if !allMoves() {
		t.Log("skipped: make and nginx; `make test-all AREA=migrate` runs them")
		return
	}
	try("nginx", `echo 'daemon off; worker_processes 2; pid /srv/pid; events {} http { access_log /srv/log; server { listen 8080; root /srv; } }' >/srv/conf
run setsid nginx -c /srv/conf -e /srv/errors
get() { onnode 3 curl -sSf http://`+lab.Addr(1)+`:8080/nouns </dev/null | cmp - /srv/nouns; }
until get 2>/dev/null && [ $(pgrep -cP $P) = 2 ]; do sleep 0.1; done; workers=$(pgrep -P $P); (until [ -e /srv/enough ]; do get || exit; done; echo all served) & W=$!
wander $MOVES; wait $W; [ "$(pgrep -P $P)" = "$workers" ] && echo same workers; kill -QUIT $P; end`,
		"^all served\nsame workers\nstatus 0\n$", moves, "group")
}
