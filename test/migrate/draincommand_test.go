package migrate_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestInterruptKeepsClientWithServer: a drain or undrain that is interrupted after a server has moved still moves its
// client. A large job moves between the two.
func TestInterruptKeepsClientWithServer(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	for _, job := range [][2]string{{"server", `socket.create_server(("127.0.0.1", 8000))`},
		{"large", `b"x" * (200 << 20)`}, {"client", "0"}} {
		c.Script(2, `cd /srv; setsid -f /usr/bin/python3 -uc 'import os, signal, socket; kept = `+job[1]+`
print(os.getpid()); signal.pause()' </dev/null >`+job[0]+" 2>&1")
		c.WaitMatch(2, "cat /srv/"+job[0], `^\d+\n$`)
	}
	// It sends two signals, like timeout(1), and closes the output, like the Ctrl-C of a pipeline.
	const interrupt = `cd /srv; /usr/bin/python3 -c 'import signal, subprocess as sp, sys
p = sp.Popen(["ssi", sys.argv[1], "2"], stdout=sp.PIPE, stderr=sp.PIPE, text=True)
p.stdout.readline(); p.stdout.close(); p.send_signal(signal.Signals[sys.argv[2]])
print(p.stderr.readline(), end=""); p.send_signal(signal.Signals[sys.argv[2]])
print(p.stderr.read(), p.wait(), sep="")' `
	const where = "; where_pid $(cat server); where_pid $(cat client)"
	const said = "^Stopping.*\n.*the command was interrupted\n1\n"
	for _, signals := range [][2]string{{"SIGINT", "SIGTERM"}, {"SIGHUP", "SIGINT"}} {
		c.Expect(nil, interrupt+"drain "+signals[0]+where, said+"1\n1\n$")
		c.Expect(nil, interrupt+"undrain "+signals[1]+where, said+"2\n2\n$")
	}
}

// TestDryRunsMatchRealOnes: drain --force and undrain do what their dry runs say. A job that has been forced off a
// node stays away from it.
func TestDryRunsMatchRealOnes(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(2, "cd /; setsid -f setpriv --reuid 4242 sleep 9041 </dev/null >/dev/null 2>&1")
	c.WaitProcesses(2, "sleep 9041", 1)
	c.Script(1, "ssi drain 2")
	c.Expect(nil, "ssi undrain -n 2; clusternode_getstate 2",
		"^Job .* could move from node 1 to node 2.*\nSHUTDOWN\n$")
	c.ExpectStatus(nil, "migrate --dry-run -j 2 $(pgrep -xf 'sleep 9041')", 1, "^$", "node 2: it takes no jobs now")
	c.Expect(nil, "ssi undrain 2", "^Job .* has moved from node 1 to node 2")

	c.Script(2, "cd /; setsid -f sh -c 'exec sleep 9042 3>/var/tmp/log' </dev/null >/dev/null 2>&1")
	c.WaitProcesses(2, "sleep 9042", 1)
	const where = "where_pid $(pgrep -xf 'sleep 9042')"
	c.ExpectStatus(nil, "ssi drain -n 2", 1, `depends on node 2: .*descriptor 3.*; it may also need`, "would be lost")
	c.Expect(nil, "ssi drain -n -f 2; "+where,
		"^(Job .* could move .*\n){2}Job .* would run elsewhere, but lose .*\n2\n$")
	c.Expect(nil, "ssi drain -f 2; "+where,
		"^(Job .* has moved .*\n){2}Job .* runs elsewhere, but loses (?s:.*)\n1\n$")
	c.ExpectStatus(nil, "ssi drain 2", 1, `\("sleep"\) depends on node 2`, "would be lost")
	c.Expect(nil, where, "^1\n$")
}

// TestRoundTellsItsState: ssi status, an interrupted command and a late --resume all say where a round is.
func TestRoundTellsItsState(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(2, "cd /; setsid -f sleep 9043 </dev/null >/dev/null 2>&1 3>/run/local")
	c.WaitProcesses(2, "sleep 9043", 1)
	c.ExpectStatus(nil, "ssi reboot --rolling --node 2 --json", 1, `"stopped": "node 2: work would be lost`,
		"would be lost with it. `ssi reboot --rolling --resume` continues")
	c.WaitOutput(1, "ssi status; true", "resume or cancel the rolling reboot first")
	c.Expect(nil, `/usr/bin/python3 -c 'import signal, subprocess as sp
p = sp.Popen("ssi reboot --rolling --resume -f".split(), stdout=sp.PIPE, stderr=sp.PIPE, text=True)
p.stdout.readline(); p.send_signal(signal.SIGINT); print(p.stderr.read(), p.wait(), sep="")'; ssi status; true`,
		`^reboot: the round goes on.*\n1\n(?s:.*)a rolling reboot is in progress`)
	waitRebooted(c, 2)
	c.WaitOutput(1, "clreg get "+api.KeyRound, "Node 2 has rebooted")
	c.Expect(nil, "ssi reboot --rolling --resume",
		"^The last rolling reboot finished .* ago.\nNode 2 has rebooted.\n$")
}

// TestSharedOffsetJoinsJobs: a script and a helper that it has detached move together, because they share a log.
func TestSharedOffsetJoinsJobs(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(2, `cd /srv; mkfifo first second; echo text >input
setsid -f sh -c 'setsid -f cat second; echo begin; exec cat first' </dev/null >log 2>&1
for i in 1 2; do setsid -f sleep 9043 <input >/dev/null 2>&1; done`)
	c.WaitProcesses(2, "cat (first|second)", 2)
	c.WaitProcesses(2, "sleep 9043", 2)
	c.Expect(nil, `cd /srv; ssi drain 2 | grep -o '^Job\|2 processes' | sort | uniq -c
for fifo in first second; do echo $fifo >$fifo; until grep -q $fifo log; do sleep 0.01; done; done; cat log`,
		"^ *1 2 processes\n *3 Job\nbegin\nfirst\nsecond\n$")
}
