package survival_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// loseCommands kills rexecd on node 2 after giving its command journals a format version that no rexecd supports.
func loseCommands(c *harness.Cluster) {
	c.T.Helper()
	c.Must(2, "sh", "-ec", `for journal in $(find /proc/$(pgrep -P 1 -xf 'ssi rexecd')/fd -lname '/memfd:ssi-command *')
		do printf XXXX 1<>$journal; done; [ -n "$journal" ]`)
	restartRexecd(c)
}

// TestReportedDead: a migrated process no longer runs when wait(2) reports its death. The job prints the status, and
// then the number of such processes that have not exited.
func TestReportedDead(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	for name, fault := range map[string]func(*harness.Cluster){
		"rexecd killed": loseCommands,
		"home declared dead": func(c *harness.Cluster) {
			isolate(c, 3)
			c.WaitState(1, 3, api.Down)
			testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
			c.WaitSettled(3)
		},
	} {
		c.Subtest(name, func(c *harness.Cluster) {
			c.StartJob(3, "parent", `trap '' HUP;
				sleep 9001 & until grep -q sleep /proc/$!/comm; do :; done
				migrate 2 $! >/dev/null; echo moved; wait $! 2>/dev/null || echo $?
				onnode 2 localview pgrep -cxf 'sleep 9001' || true`)
			c.WaitOutput(3, "cat /run/parent", "moved")
			fault(c)
			c.WaitJob(3, "parent")
			c.ExpectEqual("the parent", c.Must(3, "tail", "-n3", "/run/parent"), "137\n0\nstatus 0\n")
		})
	}
}

// TestRejoinAfterLoss: a node that was declared dead on a lossy network always rejoins.
func TestRejoinAfterLoss(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	lastRejoin := func() (last string) { // the console keeps only recent lines, so they cannot be counted
		for line := range strings.Lines(c.ConsoleLog(3)) {
			if strings.Contains(line, "joins again") {
				last = line
			}
		}
		return last
	}
	duringLoss := 0
	for round := range harness.Rounds(1, 200) {
		c.StartJob(2, "load", "onnode 3 sh -c 'while date >/srv/load; do sleep 0.1; done'")
		isolate(c, 3)
		c.WaitState(1, 3, api.Down)
		previous := lastRejoin()
		for _, n := range []id.Node{1, 2} {
			testkit.Must(t, errors.Join(c.Heal(c.Context(), 3, n), c.Loss(c.Context(), 3, n, 0.4)))
		}
		// At this loss, a TLS handshake can fail for minutes. The loss ends during the rejoin, or after 10 s.
		lossy, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		for range retry.Until(lossy, 10*time.Millisecond, 50*time.Millisecond) {
			if !strings.HasSuffix(previous, lastRejoin()) {
				duringLoss++
				break
			}
		}
		cancel()
		testkit.Must(t, c.Heal(c.Context(), 0, 0))
		c.WaitSettled(3)
		t.Logf("%d rejoins; %d began during the loss", round+1, duringLoss)
	}
}

// TestDeathClosesSockets: when a crash ends a migrated process, its idle peers notice, and its port becomes free.
func TestDeathClosesSockets(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	for _, test := range []struct {
		crash func()
		want  string
	}{
		{func() { loseCommands(c) }, "0"}, // the kernel closes the sockets
		{func() { testkit.Must(t, c.Crash(c.Context(), 2)) }, "cat: -: Connection reset by peer\n1"},
	} {
		c.StartJob(1, "server", `/usr/bin/python3 -uc 'import os, socket
s = socket.create_server(("", 7001)); print(os.getpid())
peer = s.accept(); print("connected"); s.accept()' 3>&1 >&2 | cat`)
		c.WaitMatch(1, "cat /run/server", `^\d+\n$`)
		c.StartJob(3, "client", "bash -c 'cat </dev/tcp/10.85.0.1/7001; echo $?'")
		c.WaitOutput(1, "cat /run/server", "connected")
		c.Script(1, "migrate 2 $(head -n 1 /run/server)")
		test.crash()
		c.WaitJob(1, "server")
		c.ExpectEqual("client", c.WaitJob(3, "client"), test.want)
		c.WaitMatch(1, "ss -Htn state listening state established sport = :7001 | wc -l", "^0")
	}
}
