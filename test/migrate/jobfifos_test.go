package migrate_test

import (
	"testing"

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

// TestStoppedFifoReader: a reader that is stopped in its open does not count, so a writer on another node waits.
func TestStoppedFifoReader(t *testing.T) {
	t.Parallel()
	harness.StartCFS(t, 2).Expect(nil, `cd /srv; mkfifo p; cat p & P=$!
until grep -q wait_for_partner /proc/$P/wchan; do sleep 0.01; done
kill -STOP $P; until grep -q '^State:.T' /proc/$P/status; do sleep 0.01; done
echo early | onnode 2 dd of=p oflag=nonblock status=none 2>&1
onnode 2 sh -c 'echo late >p' & kill -CONT $P; wait`, "^dd: .*No such device or address\nlate\n$")
}
