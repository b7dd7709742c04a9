package migrate_test

import (
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// A heldMigration is a process from node 1 whose migration from node 2 to node 3 waits for a stopped rexecd on the
// target. Its caller has paused. The job named "job" prints the output of the script that follows the migration.
type heldMigration struct {
	*harness.Cluster
	pid    string
	resume func()
}

// holdMigration uses a full copy, because pre-copy would wait for the target before it freezes the process for good.
func holdMigration(t *testing.T, script string) heldMigration {
	t.Parallel()
	c := heldMigration{Cluster: harness.Start(t, 3, harness.WithProfile("lan"))}
	c.StartJob(1, "job", harness.DialogPrelude+"run "+talker+`1000000; ask a >/dev/null; migrate 2 $P >/dev/null
echo $P >/run/pid; until [ -e /run/go ]; do sleep 0.01; done; migrate --memory full 3 $P >/dev/null 2>&1 3>&- &
M=$!; until [ -e /run/held ]; do sleep 0.01; done; `+script)
	c.pid = c.Script(1, "until [ -s /run/pid ]; do sleep 0.01; done; cat /run/pid")
	c.resume = c.StopDaemon(3, "rexecd")
	c.Must(1, "touch", "/run/go")
	c.WaitConsoleOutput(3, `ss -Hx | awk '$4 > 8000 { print "the dump is queued" }'`, "queued")
	c.WaitConsoleOutput(2, "cat /proc/"+c.pid+"/status", "tracing stop")
	c.Must(1, "touch", "/run/held")
	return c
}

// TestHomeRexecdKilled checks that a migration between two other nodes completes or aborts if rexecd crashes on the
// home node. Input that arrives meanwhile is delivered once.
func TestHomeRexecdKilled(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	const script = "ask b; wait $M && echo migrated; exec 3>&-; cat <&4; wait $P"
	t.Run("before the commit", func(t *testing.T) {
		c := holdMigration(t, script)
		c.KillDaemon(1, "rexecd")
		c.Script(1, "onnode 2 true")
		c.resume()
		c.ExpectEqual("the job", c.WaitJob(1, "job"), "dd8c 1000000 3\nmigrated")
	})
	t.Run("with a signal waiting", func(t *testing.T) {
		c := holdMigration(t, "wait $P 2>/dev/null || echo $?")
		c.Must(1, "kill", "-USR1", c.pid)
		c.WaitConsoleOutput(1, "cat /proc/"+c.pid+"/status", "ShdPnd:\t0000000000000000")
		c.Script(1, "onnode 2 true")
		c.KillDaemon(1, "rexecd")
		c.resume()
		c.ExpectEqual("the job", c.WaitJob(1, "job"), "138")
	})
	t.Run("before an abort", func(t *testing.T) {
		c := holdMigration(t, script)
		c.KillDaemon(1, "rexecd")
		c.KillDaemon(2, "rexecd")
		c.resume()
		c.ExpectEqual("the job", c.WaitJob(1, "job"), "dd8c 1000000 2")
	})
	t.Run("hung during the commit", func(t *testing.T) {
		c := holdMigration(t, script)
		c.StopDaemon(1, "rexecd") // until PID 1 restarts it
		c.resume()
		c.ExpectEqual("the job", c.WaitJob(1, "job"), "dd8c 1000000 3\nmigrated")
	})
}

// TestSourceDiesWithSignalWaiting checks that the parent learns of the death while a signal waits for the migration.
func TestSourceDiesWithSignalWaiting(t *testing.T) {
	c := holdMigration(t, "wait $P 2>/dev/null || echo $?")
	c.Must(1, "kill", "-USR1", c.pid)
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.resume()
	c.WaitMatch(1, "cat /run/job", "^python3: node 2: .*left the cluster.*\n137\n")
}

// TestOrphanSurvivesRexecd checks that a process whose home node has died survives a crash of rexecd.
func TestOrphanSurvivesRexecd(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.StartJob(3, "job", "sleep 9009")
	c.WaitProcesses(3, "sleep 9009", 1)
	pid := c.Script(3, "P=$(pgrep -xf 'sleep 9009'); migrate 2 $P >/dev/null; echo $P")
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitMatch(2, "ps -o ppid= "+pid, "^ *1\n$")
	c.KillDaemon(2, "rexecd")
	c.Script(1, "onnode 2 true")
	if strings.Contains(c.ConsoleLog(2), "hanging up") {
		t.Error("the new rexecd hung up the process")
	}
	c.WaitMatch(1, "ps -o args= "+pid, "^sleep 9009\n$")
	c.Script(1, "kill "+pid)
	c.WaitProcesses(2, "sleep 9009", 0)
}
