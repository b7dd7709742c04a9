package survival_test

import (
	"testing"

	"ssi/test/harness"
)

// TestRexecdRestartsWithBlockedOutput: output that waits for its reader survives a restart of rexecd on the home node.
func TestRexecdRestartsWithBlockedOutput(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.Script(1, "seq 600000 >/srv/want")
	writers := map[string]string{
		"command":    "onnode 2 seq 600000",
		"from-file":  "onnode 2 cat </srv/want",
		"from-pipe":  "seq 600000 | onnode 2 cat",
		"descendant": "onnode 2 sh -c '(while kill -0 $$ 2>&-; do sleep 0.05; done; sleep 9007; seq 600000) 2>&- &'",
	}
	// The reader waits until the pipe is full, and then for the restart.
	const reader = ` | { /usr/bin/python3 -c 'import select, time
w = open("/proc/self/fd/0", "wb")
while select.select([], [w], [], 0)[1]: time.sleep(0.02)'
		printf x >>/run/full; until [ -e /run/go ]; do sleep 0.05; done; cmp - /srv/want; }`
	for _, signal := range []string{"TERM", "KILL"} {
		c.Subtest(signal, func(c *harness.Cluster) {
			c.Script(1, "rm -f /run/go; : >/run/full")
			for name, writer := range writers {
				c.StartJob(1, name+signal, "{ "+writer+" && touch /run/"+name+signal+".ok; }"+reader)
			}
			c.WaitOutput(1, "ls /run", "descendant"+signal+".ok")
			c.WaitProcesses(2, "sleep 9007", 1)
			c.Must(2, "pkill", "-xf", "sleep 9007")
			c.WaitOutput(1, "cat /run/full", "xxxx")
			c.Must(1, "sh", "-c", `P=$(pgrep -P 1 -xf 'ssi rexecd'); kill -$0 $P
				while kill -0 $P; do sleep 0.01; done; touch /run/go`, signal)
			for name := range writers {
				c.WaitJob(1, name+signal)
				c.Script(1, "rm /run/"+name+signal+".ok")
			}
		})
	}
}

// TestRexecdKilledBetweenCommands kills either rexecd while short commands start and exit. Each runs exactly once.
func TestRexecdKilledBetweenCommands(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	jobs := []string{"a", "b", "c"}
	for _, name := range jobs {
		c.StartJob(1, name, `n=0; until [ -e /run/enough ]; do n=$((n + 1))
			got=$(echo $n | onnode 2 sh -c 'mkdir /run/ran.$0; cat; exit 7' $$.$n || echo $?)
			[ "$(echo $got)" = "$n 7" ] || { echo "command $n: $got"; exit 1; }; : >/run/`+name+`.ok; done`)
	}
	for range harness.Rounds(3, 40) {
		for _, n := range harness.FirstNodes(2) {
			awaitProgress(c, jobs)
			c.KillDaemon(n, "rexecd")
		}
	}
	c.Must(1, "touch", "/run/enough")
	for _, name := range jobs {
		c.WaitJob(1, name)
	}
}

// awaitProgress waits until each job on node 1 creates /run/NAME.ok again. It fails if a job prints anything.
func awaitProgress(c *harness.Cluster, jobs []string) {
	c.T.Helper()
	for _, name := range jobs {
		c.Must(1, "sh", "-c", `rm -f /run/$0.ok; until [ -e /run/$0.ok ]; do
			[ ! -s /run/$0 ] || { cat /run/$0; exit 1; }; sleep 0.02; done`, name)
	}
}
