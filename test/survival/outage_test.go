package survival_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// startConnections runs the connection kinds of outage.py, and more, on node 2. finish checks that none saw an error,
// and that no node was declared dead.
func startConnections(c *harness.Cluster, more ...string) (finish func()) {
	kinds := []string{"command", "nested", "migrated", "tcp", "unix", "memory", "file", "sysv", "mqueue"}
	c.Install("outage.py")
	return startKinds(c, append(kinds, more...)...)
}

// startKinds is like startConnections, but runs only the given kinds. outage.py must be installed.
func startKinds(c *harness.Cluster, kinds ...string) (finish func()) {
	before := len(c.History(1))
	for _, kind := range kinds {
		c.StartJob(2, kind, "python3 /srv/outage.py "+kind)
		c.WaitMatch(2, "cat /run/"+kind, "ready|status")
	}
	return func() {
		c.Must(2, "touch", "/run/finish")
		for _, kind := range kinds {
			c.Subtest(kind, func(c *harness.Cluster) { c.ExpectEqual(kind, c.WaitJob(2, kind), "ready\nok") })
		}
		if news := c.History(1)[before:]; slices.ContainsFunc(news, func(t api.Transition) bool { return t.To == api.KCleanup }) {
			c.T.Errorf("a node was declared dead: %+v", news)
		}
	}
}

func isolate(c *harness.Cluster, n id.Node) {
	c.T.Helper()
	testkit.Must(c.T, errors.Join(c.Cut(c.Context(), n, n%3+1, false), c.Cut(c.Context(), n, (n+1)%3+1, false)))
}

// TestOutage cuts all links, as a rebooting switch does.
func TestOutage(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	for _, length := range []time.Duration{2 * time.Second, 35 * time.Second, 70 * time.Second, 10 * time.Minute} {
		t.Run(fmt.Sprintf("%.0fs", length.Seconds()), func(t *testing.T) {
			if length != 35*time.Second { // longer than the timeout of kill(2)
				testkit.Long(t, "more outage lengths")
			}
			c := harness.StartCFS(t, 3, harness.WithProfile("lan"))
			finish := startConnections(c, "keys", "attach", "queue_names", "shm_names", "append", "shm_lock", "kill",
				"kill_group", "getncnt", "getncnt_remote", "setall", "sem_info", "undo", "connect_abstract",
				"connect_path", "open_fifo", "open_device", "starting", "migrating", "kill_leftover", "proc_fetched",
				"proc_sysvipc")
			isolate(c, 1)
			isolate(c, 2)
			testkit.Must(t, retry.Pause(t.Context(), length))
			testkit.Must(t, c.Heal(c.Context(), 0, 0))
			finish()
			for n := 1; n <= 3; n++ {
				if strings.Contains(c.ConsoleLog(n), hungMessage) {
					t.Errorf("node %d restarted a daemon that was waiting for the network", n)
				}
			}
		})
	}
}

// TestRestartAfterCrashes: a restarted node daemon does not act on the node deaths in its log.
func TestRestartAfterCrashes(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3, harness.WithProfile("lan"))
	for _, n := range []id.Node{2, 3} {
		testkit.Must(t, c.Crash(c.Context(), n))
		c.WaitState(1, n, api.Down)
		testkit.Must(t, c.StartNode(c.Context(), n))
		c.WaitSettled(3)
	}
	finish := startConnections(c)
	for _, n := range []id.Node{3, 2} {
		c.KillNodeDaemon(n)
	}
	finish()
}

// TestStartDuringOutage checks that onnode waits for the end of an outage, and then runs its command once.
func TestStartDuringOutage(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	start := func(n id.Node, name string) { c.StartJob(n, name, "onnode 3 sh -c 'echo "+name+" >>/run/ran'") }
	c.Must(2, "onnode", "3", "true") // leaves a stream for the next command
	isolate(c, 1)
	isolate(c, 2)
	start(2, "sent")
	start(1, "dialed")
	c.WaitStatus(2, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving })
	start(2, "fenced")
	c.StartJob(2, "all", "onall sh -c 'echo all >>/run/ran'")
	c.WaitOutput(2, "cat /run/all", "onall: waiting, because this node is fenced")
	terminal := c.OpenTerminal(2)
	terminal.Type("onnode 3 sh -c 'echo canceled >>/run/ran'\n")
	terminal.Expect(`onnode: waiting for node 3: `)
	terminal.Type("\x03")
	terminal.Expect(`READY> $`)
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.ExpectEqual("output", c.WaitJob(2, "sent")+c.WaitJob(1, "dialed")+c.WaitJob(2, "fenced"), "")
	c.WaitJob(2, "all")
	c.ExpectEqual("runs", strings.TrimSpace(c.Must(3, "sort", "/run/ran")), "all\ndialed\nfenced\nsent")
}

// TestRestartDuringOutage checks that running and waiting commands survive a restart of their node daemon.
func TestRestartDuringOutage(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.StartJob(2, "running", "onnode 3 sh -c 'mkfifo /run/go; echo ready; cat /run/go'")
	c.WaitOutput(2, "cat /run/running", "ready")
	isolate(c, 1)
	isolate(c, 2)
	c.WaitStatus(2, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving })
	c.StartJob(2, "waiting", `script -qec "onnode 3 sh -c 'echo once >>/run/ran'" /dev/null`)
	c.WaitOutput(2, "cat /run/waiting", "onnode: waiting for node 3")
	for range 2 { // a new daemon holds requests until it serves, so the second one dies with a request
		c.Must(2, "pkill", "-9", "-P", "1", "-xf", "ssi node")
		testkit.Must(t, retry.Pause(t.Context(), 17*time.Second)) // the outage outlasts the timeout of a request
	}
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitJob(2, "waiting")
	c.Must(3, "sh", "-c", "cat /run/ran >/run/go")
	c.ExpectEqual("output", c.WaitJob(2, "running"), "ready\nonce")
}

// TestMigrateDuringOutage checks that each kind of request migrates its process after the outage.
func TestMigrateDuringOutage(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	isolate(c, 1)
	isolate(c, 2)
	c.WaitStatus(2, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving })
	requests := map[string]string{
		"call":   "assert libc.syscall(0x5506, 3) == 0",
		"rfork":  "libc.syscall(0x5505, 3) and os._exit(os.wait()[1])",
		"signal": "assert libc.sigqueue(os.getpid(), 16, 3) == 0",
	}
	for name, request := range requests {
		c.StartJob(2, name, `python3 -uc 'import ctypes, os, time; libc = ctypes.CDLL(None); print("ready"); `+request+`
while libc.syscall(0x5501) != 3: time.sleep(0.1)
print("arrived")'`)
		c.WaitOutput(2, "cat /run/"+name, "ready")
	}
	c.StartJob(2, "command", "sleep 999 & migrate 3 $!; kill $!")
	c.WaitOutput(2, "cat /run/command", "migrate: waiting, because this node is fenced")
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	for name := range requests {
		c.ExpectEqual(name, c.WaitJob(2, name), "ready\narrived")
	}
	c.WaitOutput(2, "cat /run/command", "has moved to node 3")
}

// TestMigrateCanceled checks that the daemon stops repeating a migration whose caller was killed.
func TestMigrateCanceled(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	pid := c.Script(2, "setsid sleep 999 <&- >&- 2>&- & echo $!")
	isolate(c, 1)
	isolate(c, 2)
	c.ExpectEqual("status", c.Script(2, "timeout --foreground 8 migrate 3 "+pid+" 2>/dev/null || echo $?"), "124")
	c.WaitMatch(2, "echo calls $(ss -Hx src /run/ssi/ssi.sock | awk '$8 == 0' | wc -l)", "calls 0")
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitSettled(3)
	c.ExpectEqual("node", c.Script(2, "cat /proc/"+pid+"/where"), "2")
}

// TestStartNotRepeatedAfterDeath checks that an unanswered request is not sent to a node that has forgotten it.
func TestStartNotRepeatedAfterDeath(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.Must(2, "onnode", "3", "true")
	// The request uses that command's stream, and TCP sends no new data while it retransmits.
	c.WaitMatch(2, "ss -Htn dst 10.85.0.3 | awk '{ unacknowledged += $3 } END { print unacknowledged }'", `^0\b`)
	testkit.Must(t, c.Cut(c.Context(), 3, 2, true))
	c.StartJob(2, "job", "onnode 3 touch /run/ran || echo result $?")
	c.WaitOutput(3, "ls /run", "ran")
	isolate(c, 2)
	c.WaitState(1, 2, api.Down)
	testkit.Must(t, c.Crash(c.Context(), 3))
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitStatus(3, "serving", func(s *api.ClusterStatus) bool { return s.Serving })
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	if out := c.WaitJob(2, "job"); !strings.Contains(out, "result 255") {
		t.Errorf("got %q, want status 255", out)
	}
	c.Must(3, "test", "!", "-e", "/run/ran")
}

// TestKillDuringOutage checks that programs which wait for the cluster can be killed.
func TestKillDuringOutage(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.Script(1, "echo data >/dev/shm/remote")
	c.WaitMatch(2, "cat /dev/shm/remote", "data")
	isolate(c, 2)
	commands := map[string]string{"read": "cat /dev/shm/remote", "create": "touch /dev/shm/new", "key": "ipcmk -Q",
		"device": "ls /cluster/node1/dev", "migrate": "migrate 1 $$"}
	for name, command := range commands {
		c.StartJob(2, name, "timeout --foreground 20 "+command+" || echo $?")
	}
	for name := range commands {
		c.ExpectEqual(name, c.WaitJob(2, name), "124")
	}
}

// TestLostReply checks that changes in /dev/shm run once if their reply is lost in an outage.
func TestLostReply(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.Script(1, "echo old >/dev/shm/file")
	c.WaitMatch(2, "cat /dev/shm/file", "old")
	c.StartJob(2, "job", `mkfifo /run/cut; python3 -uc 'import os
fd = os.open("/dev/shm/file", os.O_RDWR); os.pwrite(fd, b"one", 0); print("ready")
open("/run/cut").read(); os.pwrite(fd, b"two", 0)'`)
	c.WaitOutput(2, "cat /run/job", "ready")
	isolate(c, 3)
	testkit.Must(t, c.Cut(c.Context(), 1, 2, true))
	c.Must(2, "sh", "-c", ": >/run/cut")
	c.WaitConsoleOutput(1, "cat /dev/shm/file", "two")
	c.Must(1, "sh", "-c", "echo new >/dev/shm/file")
	c.WaitStatus(2, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving })
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitJob(2, "job")
	c.ExpectEqual("content", c.Script(2, "cat /dev/shm/file"), "new")
}
