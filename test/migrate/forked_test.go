package migrate_test

import (
	"os"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestForkedMemory: processes that migrate together keep sharing the pages that they have shared since fork, and each
// still has its own content. The five processes of workers.c have 32 MiB each, and less than 50 MiB together.
func TestForkedMemory(t *testing.T) {
	t.Parallel()
	c := startPatient(t, 3, "workers.c")
	const shared, copied = `ok [34]\d\n`, `ok \d+\n`
	const start = harness.DialogPrelude + `run /srv/workers; ask; W=$(pgrep -P $P)
move() { migrate "$@" >/dev/null; }; `
	c.Expect(harness.Nobody(), start+`move -t 2 $P $W; ask; move -t --memory full 3 $P $W; ask; ask write
move -t 1 $P $W; ask; end`, "^"+shared+shared+shared+shared+copied+"status 0\n$")
	// The parent stays, and then follows its children.
	c.Expect(nil, start+`move -t 2 $W; ask write; move 2 $P; ask; end`, "^"+shared+`(ok [67]\d\n){2}status 0`+"\n$")
	// A child stays. Its placeholder must not keep the pages.
	c.Expect(nil, start+`set -- $W; stays=$1; shift; move -t 2 $P $@
until [ $(onnode 2 awk '/RssAnon/ { print $2 }' /proc/.local/$stays/status) -lt 1000 ]; do sleep 0.05; done
ask write; end`, "^"+shared+`ok [67]\d\nstatus 0`+"\n$")
	// A child is there already.
	c.Expect(nil, start+`set -- $W; move 2 $1; shift; move -t 2 $P $@; ask write; end`, "^"+shared+copied+"status 0\n$")
	// The target refuses the last process.
	c.Expect(nil, harness.DialogPrelude+`run /srv/workers; ask; mkdir only; (cd only; exec sh -c 'sleep 600; :') 2>&- 3>&- 4<&- &
until S=$(pgrep -P $!); do sleep 0.01; done; migrate -t 2 $P $(pgrep -P $P) $S 2>/dev/null; echo $?; kill $S; ask write; end`,
		"^"+shared+"1\n"+copied+"status 0\n$")

	// A job also shares them when it returns home.
	c.Expect(nil, `cd /srv; : >questions; : >answers
setsid -f sh -c 'echo $$ >job; tail -s 0.02 -f ---disable-inotify questions | ./workers' </dev/null >>answers 2>&1
n=0; ask() { echo $1 >>questions; n=$((n+1)); until [ $(wc -l <answers) -ge $n ]; do sleep 0.02; done; }
ask; job=$(cat job); for node in 2 3 1; do migrate -j $node $job >/dev/null; ask; done; ask write; cat answers`,
		"^("+shared+"){5}$")
}

// TestJobSharesFilePages: even a small job keeps sharing the pages that it has changed in a file mapping or a stack.
func TestJobSharesFilePages(t *testing.T) {
	t.Parallel()
	program, err := os.ReadFile("testdata/forkedfile.py")
	testkit.Must(t, err)
	c := harness.StartCFS(t, 3)
	c.Script(1, "cat >/srv/forkedfile.py <<'END'\n"+string(program)+"END")
	c.Expect(nil, `cd /srv; mkfifo dialog; setsid -f /usr/bin/python3 forkedfile.py </dev/null >log 2>&1
pid=$(cat dialog); check() { kill -USR1 $pid; cat dialog; }; check
for node in 2 3 1; do migrate -j $node $pid >/dev/null; check; done; cat log; tr -s A-E <mapped`,
		"^(True 1 1 0 1 0 1 1\n){4}ABCDE$")
}
