package migrate_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/test/harness"
)

// TestFifoDuringMigration: what is written to a FIFO while its reader migrates arrives once. The writer waits for each
// line, because even on one machine a write is lost between a reader's end of file and its close.
func TestFifoDuringMigration(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	for name, reader := range map[string]string{
		"reader in open": `while :; do line=$(cat p); echo $line; done`,
		"reader in read": `exec cat <>p`,
	} {
		for _, writer := range []string{"1", "3"} {
			c.Subtest(name+", writer on "+writer, func(c *harness.Cluster) {
				c.Expect(nil, `cd $(mktemp -dp /srv); mkfifo p; : >want
setsid -f sh -c 'echo $$ >pid; `+reader+`' </dev/null >got 2>&1
onnode `+writer+` sh -c 'i=1; until [ -e moved ]; do /bin/echo $i >p || { echo "write $i: $?"; echo $i >p; }
	until grep -qx $i got; do sleep 0.01; done; echo $i >>want; i=$((i + 1)); sleep 0.03; done' </dev/null &
for node in 2 1 2 3 2 1; do
	lines=$(wc -l <want); until [ $(wc -l <want) -gt $lines ]; do sleep 0.01; done
	migrate -j $node $(cat pid) >/dev/null
done
: >moved; wait; diff want got; ssi kill -- -$(cat pid)`, "^$")
			})
		}
	}
}

// TestFifoWriterMigrates: a job keeps a FIFO open for writing while it migrates. Its reader on another node gets every
// line in order, and end of file only after the last.
func TestFifoWriterMigrates(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	for _, n := range harness.FirstNodes(3) {
		c.WaitOutput(n, "findmnt -no FSTYPE /", api.KindCFS)
	}
	const prelude = `cd $(mktemp -dp /srv); mkfifo p; : >want
write() { onnode 2 sh -c 'setsid -f sh -c "$0" </dev/null >log 2>&1' "exec 3>p; $1"; }
started() { until test -s pid; do sleep 0.01; done; pid=$(cat pid); }
`
	c.Expect(nil, prelude+`cat p >got &
write 'echo $$ >pid; i=0; until [ -e moved ]; do echo $((i += 1)) >&3; echo $i >>want; sleep 0.01; done'; started
for node in 3 2 3 2 1; do
	lines=$(wc -l <want); until [ $(wc -l <want) -gt $lines ] || ! kill -0 $pid; do sleep 0.01; done
	migrate -j $node $pid >/dev/null
done
kill -0 $pid; : >moved; wait; diff want got; cat log`, "^$")
	// Data that the reader's node has no room for would be overtaken.
	c.Expect(nil, prelude+`mkfifo go taken; { cat go; head -c 100000 | wc -c; : >taken; cat; } <p &
write 'head -c 100000 /dev/zero >&3; echo $$ >pid; exec sleep 9052'; started
migrate -j 3 $pid 2>&1; : >go; cat taken
migrate -j 3 $pid >/dev/null; ssi kill $pid; wait`,
		"^migrate: .*its reader on another node has not taken all its data.*\n100000\n$")
}

// TestStoppedFifoReader: a reader that is stopped in its open does not count, so a writer on another node waits.
func TestStoppedFifoReader(t *testing.T) {
	t.Parallel()
	harness.StartCFS(t, 2).Expect(nil, `cd /srv; mkfifo p; cat p & P=$!
until grep -q wait_for_partner /proc/$P/wchan; do sleep 0.01; done
kill -STOP $P; until grep -q '^State:.T' /proc/$P/status; do sleep 0.01; done
echo early | onnode 2 dd of=p oflag=nonblock status=none 2>&1
onnode 2 sh -c 'echo late >p' & kill -CONT $P; wait`, "^dd: .*No such device or address\nlate\n$")
}
