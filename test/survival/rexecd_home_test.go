package survival_test

import (
	"strings"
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

// TestKilledMeansDead: when wait reports a killed process, it runs nowhere, even if its rexecd has not heard of that.
func TestKilledMeansDead(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	jobs := map[string]string{"sleep 9008": "onnode 2 sleep 9008 & P=$!",
		"sleep 9009": "sleep 9009 & P=$!; until pgrep -xf 'sleep 9009'; do sleep 0.01; done; migrate 2 $P"}
	for command, start := range jobs {
		name := strings.Fields(command)[1]
		c.StartJob(1, name, start+"; until [ -e /run/kill.$P ]; do echo $P >/run/pid; sleep 0.05; done; "+
			"localview kill -9 $P; wait $P || [ $? = 137 ]")
		c.WaitProcesses(2, command, 1)
		pid := strings.TrimSpace(c.Must(2, "pgrep", "-xf", command))
		c.WaitOutput(1, "cat /run/pid", pid)
		c.Script(1, "onnode 2 true") // the start of the command has been reported
		resume := c.StopDaemon(2, "rexecd")
		c.Must(1, "touch", "/run/kill."+pid)
		c.WaitJob(1, name)
		if state, _ := c.Try(2, "ps", "-o", "state=", "-p", pid); strings.HasPrefix(state, "S") {
			t.Errorf("%s still sleeps on node 2", command)
		}
		resume()
	}
}
