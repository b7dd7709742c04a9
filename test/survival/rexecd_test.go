package survival_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// restartRexecd kills rexecd on node 2, and waits until its successor runs commands.
func restartRexecd(c *harness.Cluster) {
	c.T.Helper()
	c.KillDaemon(2, "rexecd")
	c.Script(1, "onnode 2 true")
}

// TestRexecdKilledUnderLoad: no byte of a busy stream is lost or repeated when either rexecd is killed.
func TestRexecdKilledUnderLoad(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "streams.py")
	kinds := []string{"pipe", "stderr", "terminal", "tty", "migrated", "unplaced", "socket"}
	for _, kind := range kinds {
		c.StartJob(1, kind, "/usr/bin/python3 /srv/streams.py "+kind)
	}
	for range harness.Rounds(3, 30) {
		for _, n := range harness.FirstNodes(2) {
			awaitProgress(c, kinds)
			c.KillDaemon(n, "rexecd")
		}
	}
	awaitProgress(c, kinds)
	c.Must(1, "touch", "/run/enough")
	for _, kind := range kinds {
		c.WaitJob(1, kind)
	}
}

// TestRexecdKilled: processes keep their relatives, signals and exit statuses, and can still migrate.
func TestRexecdKilled(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	// Each job runs /srv/pause, which returns after the restarts.
	c.Script(1, `echo 'echo >>/srv/paused; until [ -e /srv/go ]; do sleep 0.05; done' >/srv/pause
		chmod +x /srv/pause`)
	jobs := map[string]struct{ script, want string }{
		"identity": {`onnode 2 sh -c 'id() { cut -d" " -f4-6 /proc/$$/stat; }; a=$(id); /srv/pause
			[ "$a" = "$(id)" ] && exit 7'; echo $?`, "7"},
		"sibling": {`run onnode 2 cat; ask a; /srv/pause; [ $(onnode 2 sh -c 'echo $PPID') != 1 ] && ask b; end`,
			"a b status 0"},
		"signal":       {`run onnode 2 cat; ask a; /srv/pause; kill -USR1 $P; wait $P 2>/dev/null; echo $?`, "a 138"},
		"unread-input": {`seq 3 | { onnode 2 sh -c '/srv/pause; read a; echo got $a'; cat; }`, "got 1 2 3"},
		"closed-input": {`echo a | onnode 2 sh -c 'cat; /srv/pause; cat; echo b'`, "a b"},
		"late-output":  {`onnode 2 sh -c '(/srv/pause; echo late) & echo early' | cat`, "early late"},
		"migration": {`run cat; ask a; migrate 2 $P >/dev/null; ask b; /srv/pause
			for n in 3 2 1; do migrate $n $P >/dev/null; ask $n; done; end`, "a b 3 2 1 status 0"},
		"inherited-lock": {`(flock 8; exec onnode 2 sh -c '/srv/pause; flock -n /srv/lock true || echo held') 8>/srv/lock
			flock /srv/lock echo free`, "held free"},
		"departed-child": {`run sh -c 'sleep 9008 >&- 2>&- & read a; echo $!; read a; echo b; wait $! 2>&-'
			child=$(ask); asleep $child; { migrate -t 2 $P $child && migrate 3 $child; } >/dev/null
			ask; /srv/pause; kill $child; end`, "b status 143"},
		"child": {`run sh -c 'setsid sleep 9003 >&- 2>&- & read a; echo $!; read a; echo b; wait $! 2>&-'
			child=$(ask); migrate 2 $P >/dev/null; ask; /srv/pause; kill $child; end`, "b status 143"},
	}
	for name, job := range jobs {
		c.StartJob(1, name, "set +e; "+harness.DialogPrelude+job.script)
	}
	c.StartJob(1, "exit", `onnode 2 sh -c 'echo a; sleep 9004 & wait; echo b; exit 9' || echo $?`)
	c.StartJob(1, "eof", `{ onnode 2 sh -c '(sleep 9004 & wait; exec /srv/pause >&-) &'; echo a; } | cat`)
	c.WaitOutput(1, "cat /run/exit /run/eof", "a\na")
	c.WaitProcesses(2, "sleep 9004", 2)
	c.WaitOutput(1, "cat /srv/paused; echo end", strings.Repeat("\n", len(jobs))+"end")
	c.Must(2, "sh", "-c", "P=$(pgrep -P 1 -xf 'ssi rexecd'); kill -TERM $P; while kill -0 $P; do sleep 0.01; done")
	c.Script(1, "onnode 2 true")

	c.StopDaemon(2, "rexecd") // one command exits unnoticed, and the child of another closes its output
	c.Must(2, "sh", "-c", "pkill -xf 'sleep 9004'; while pgrep -f 'slee[p] 9004 & wait; echo'; do sleep 0.01; done")
	restartRexecd(c)
	c.WaitJob(1, "eof")
	c.WaitJob(1, "exit")
	c.ExpectEqual("exit", c.Must(1, "cat", "/run/exit"), "a\nb\n9\nstatus 0\n")

	c.Script(1, "touch /srv/go")
	for name, job := range jobs {
		c.WaitMatch(1, "xargs </run/"+name, "^"+job.want+" status 0\n$")
	}
	c.WaitMatch(2, "cat /proc/.local/*/comm 2>/dev/null | grep -c ssi-standin", "^[01]\n$")
}

// TestRexecdKilledJobControl: jobs that share a remote terminal can still be stopped, continued and interrupted.
func TestRexecdKilledJobControl(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	s := c.OpenTerminal(1)
	ask := func(line, answer string) {
		t.Helper()
		s.Type(line + "\n")
		s.Expect(answer)
	}
	key := func(k string) {
		t.Helper()
		s.Type(k)
		s.Expect(`READY> $`)
	}
	s.Type("onnode 2 sed -u s/x/one:/\n")
	c.WaitProcesses(2, "sed -u s/x/one:/", 1)
	ask("xa", "one:a")
	key("\x1a")
	s.Type("onnode 2 sed -u s/x/two:/\n")
	c.WaitProcesses(2, "sed -u s/x/two:/", 1)
	ask("xb", "two:b")
	restartRexecd(c)
	ask("xc", "two:c")
	key("\x1a")
	restartRexecd(c)
	for job, name := range map[string]string{"%1": "one", "%2": "two"} {
		ask("fg "+job, "sed -u")
		c.WaitStopped(2, "sed -u s/x/"+name+":/", false)
		ask("xd", name+":d")
		key("\x03")
		c.ExpectEqual("the status", s.Command("echo $?"), "130\n")
	}
	s.Type("onnode 2 sed -u s/x/piped:/ | cat\n")
	c.WaitProcesses(2, "sed -u s/x/piped:/", 1)
	ask("xe", "piped:e")
	restartRexecd(c)
	ask("xf", "piped:f")
}

// TestRexecdKilledWithoutLease: a restarted rexecd freezes its commands if the node daemon does not renew the lease.
func TestRexecdKilledWithoutLease(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.StartJob(1, "guest", "onnode 2 sh -c 'echo started; exec sleep 9005'")
	c.WaitOutput(1, "cat /run/guest", "started")
	c.WaitProcesses(2, "sleep 9005", 1)
	defer c.StopDaemon(2, "node")()
	c.KillDaemon(2, "rexecd")
	c.WaitFrozen(2, "sleep 9005")
}

// TestRexecdHungAtHome: a command's result is kept until the restart of a hung rexecd on its home node.
func TestRexecdHungAtHome(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	c.StartJob(1, "job", `onnode 2 sh -c 'echo a; sleep 9006 & wait; echo b; exit 9' || echo $?`)
	c.WaitOutput(1, "cat /run/job", "a")
	c.WaitProcesses(2, "sleep 9006", 1)
	c.StopDaemon(1, "rexecd")
	c.Must(2, "pkill", "-xf", "sleep 9006")
	c.ExpectEqual("job", c.WaitJob(1, "job"), "a\nb\n9")
}

// TestRexecdKilledSockets: migrated TCP and UDP sockets survive a crash of rexecd on their host and on their owner.
func TestRexecdKilledSockets(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "echoes.py")
	victims := []id.Node{2, 1, 1, 2}
	c.StartJob(1, "job", fmt.Sprint("/usr/bin/python3 /srv/echoes.py ", len(victims)))
	for i, n := range victims {
		c.WaitMatch(1, "cat /run/job", fmt.Sprint("status|ok ", i))
		c.KillDaemon(n, "rexecd")
		c.Script(1, fmt.Sprint("onnode 2 true; touch /run/next.", i))
	}
	c.WaitJob(1, "job")
}

// TestRexecdKilledFreesPort: a port becomes free if its migrated server exits while the owner's rexecd is down.
func TestRexecdKilledFreesPort(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "echoes.py")
	c.StartJob(1, "job", "/usr/bin/python3 /srv/echoes.py")
	c.WaitOutput(1, "ss -Hlnu", ":7002")
	c.Script(1, "migrate 2 $(pgrep -xf '/usr/bin/python3 /srv/echoes.py')")
	c.WaitMatch(1, "timeout 5 bash -c ': </dev/tcp/10.85.0.1/7002' && echo connected", "connected")
	c.StopDaemon(1, "rexecd")
	c.Must(2, "pkill", "-xf", "/usr/bin/python3 /srv/echoes.py")
	c.WaitProcesses(2, "/usr/bin/python3 /srv/echoes.py", 0)
	c.KillDaemon(1, "rexecd")
	c.Script(1, "timeout 60 sh -c 'while ss -Hlntu | grep -q :7002; do sleep 0.1; done'") // before any expiry
}

// TestSignalsWhileRexecdIsDown: signals that are sent on the home node wait for the next rexecd.
func TestSignalsWhileRexecdIsDown(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	c.StartJob(1, "job", `onnode 2 sh -c 'trap "echo hup" HUP; trap "echo term; exit 3" TERM; echo started
while :; do sleep 0.1; done' & echo $! >/run/pid; wait $! || echo $?`)
	c.WaitOutput(1, "cat /run/job", "started")
	c.StopDaemon(1, "rexecd")
	c.WaitConsoleOutput(1, "ps -Lo state= -p $(pgrep -P 1 -xf 'ssi rexecd') | grep -qv T || echo stopped", "stopped")
	// The console's signals go to the surrogate, like those from a terminal or a service.
	c.Must(1, "sh", "-c", "kill -HUP $(cat /run/pid); kill -TERM $(cat /run/pid)")
	c.KillDaemon(1, "rexecd")
	c.ExpectEqual("job", c.WaitJob(1, "job"), "started\nhup\nterm\n3")
}
