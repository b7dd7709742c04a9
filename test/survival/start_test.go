package survival_test

import (
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// starters run a command on node 2 with the caller's PID and with a new one.
var starters = []string{"onnode 2", "env SSI_LOCALVIEW=1 onnode 2"}

// TestStartWithHungDaemon: a new command waits until PID 1 has restarted a daemon that it needs.
func TestStartWithHungDaemon(t *testing.T) {
	t.Parallel()
	for _, daemon := range []string{"cfs", "mount", "spawn"} {
		t.Run(daemon, func(t *testing.T) {
			t.Parallel()
			c := harness.StartCFS(t, 2, harness.WithProfile("lan"))
			c.Script(1, "mkdir /srv/new; cp /bin/dash /srv/new")
			c.StopDaemon(2, daemon)
			c.ExpectEqual("output", c.Script(1, `cd /srv/new
				sh -c 'exec onnode 2 ./dash -c "test \$\$ = $$ && echo placed"' & first=$!
				new=$(`+starters[1]+` ./dash -c 'echo new'); wait $first; echo $new`), "placed\nnew")
		})
	}
}

// TestBlockedStart: a command that waits for its program delays no other command, receives signals, and survives
// rexecd. A lease blocks the program's execution.
func TestBlockedStart(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.Script(1, `cd /srv; cp /bin/echo good; echo '#!/missing' >bad; chmod +x bad`)
	for _, start := range starters {
		c.StartJob(2, "lease", `/usr/bin/python3 -uc '
import fcntl, os, signal
signal.signal(signal.SIGIO, signal.SIG_IGN)
for name in "good", "bad": fcntl.fcntl(os.open("/srv/" + name, 0), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print(os.getpid())
signal.pause()'`)
		c.WaitMatch(2, "cat /run/lease", `^\d+`)
		c.StartJob(1, "good", start+" /srv/good ran")
		c.StartJob(1, "bad", start+" /srv/bad || echo $?")
		c.StartJob(1, "killed", start+" /srv/good wrong & echo $! >/run/pid; wait $! 2>/dev/null || echo $?")
		c.WaitConsoleOutput(2, "grep -ls break_lease /proc/[0-9]*/wchan | wc -l", "3")
		c.ExpectEqual("another command", c.Script(1, start+" echo other"), "other")
		c.Script(1, "kill $(cat /run/pid)")
		c.ExpectEqual("the killed command", c.WaitJob(1, "killed"), "143")
		c.KillDaemon(2, "rexecd")
		c.Script(2, "kill $(cat /run/lease)")
		c.ExpectEqual("the good command", c.WaitJob(1, "good"), "ran")
		c.ExpectEqual("the bad command", c.WaitJob(1, "bad"), "onnode: node 2: /srv/bad: not found\n127")
	}
}

// TestSpawnKilledInRequest: a command runs exactly once if the spawn daemon dies just before it replies.
func TestSpawnKilledInRequest(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	c.NeedProgram("strace")
	c.StartJob(2, "strace", `localview sh -c '
		until thread=$(grep -ls "^288 " /proc/$(pgrep -P 1 -xf "ssi spawn")/task/*/syscall); do :; done # accept4
		strace -e trace=sendmsg -e inject=sendmsg:error=EIO:signal=KILL -p $(echo $thread | cut -d/ -f5)'`)
	c.WaitConsoleOutput(2, "cat /run/strace", "attached")
	c.ExpectEqual("output", c.Script(1, starters[1]+" echo once | cat"), "once")
	c.WaitConsoleOutput(2, "cat /run/strace", "killed by SIGKILL")
}

// TestStartInDeniedDirectory: the working directory is entered as the user, with and without a terminal.
func TestStartInDeniedDirectory(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.Script(1, "mkdir -m 700 /srv/private")
	terminal := c.OpenTerminal(1)
	for _, start := range starters {
		const want = "onnode: node 2: cannot enter the working directory /srv/private: permission denied; " +
			"use -C DIR to choose another directory"
		script := "cd /srv/private; setpriv --reuid 1234 --regid 1234 --clear-groups " + start + " true 2>&1 || echo $?"
		c.ExpectEqual(start, c.Script(1, script), want+"\n126")
		terminal.Type(script + "\n")
		terminal.Expect(`(?s)` + want + `\s+126.*READY> $`)
	}
}

// TestStartErrorsReachTerminal: no error message is lost, although any pending signal interrupts a write to a terminal.
func TestStartErrorsReachTerminal(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 2)
	out := c.OpenTerminal(1).Command("for i in {1..200}; do " +
		"setpriv --reuid 1234 --regid 1234 --clear-groups onnode -C /missing 2 true; done")
	if n := strings.Count(out, "cannot enter the working directory"); n != 200 {
		t.Errorf("%d of 200 messages arrived", n)
	}
}
