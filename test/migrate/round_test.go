package migrate_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestRebootInREADME runs the first transcript of the README. Its numbers may differ, but the PID stays the same.
func TestRebootInREADME(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../README.md")
	testkit.Must(t, err)
	block := regexp.MustCompile("(?s)```\nnode1# (.*?)\n```").FindStringSubmatch(string(text))
	c := harness.StartCFS(t, 3)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	var outputs []string
	for step := range strings.SplitSeq(block[1], "\nnode1# ") {
		command, shown, _ := strings.Cut(step, "\n")
		want := strings.ReplaceAll(regexp.QuoteMeta(shown), `\.\.\.`, "(?s:.*)")
		got := c.Script(1, command)
		if !regexp.MustCompile("^" + regexp.MustCompile(`\d+`).ReplaceAllString(want, `\d+`) + "$").MatchString(got) {
			t.Fatalf("%s prints %q, want %q", command, got, shown)
		}
		outputs = append(outputs, got)
	}
	if len(outputs) != 3 || !strings.Contains(outputs[1], "Job "+outputs[2]+" ") {
		t.Errorf("the job has another PID: %q", outputs)
	}
}

// TestRollingReboot: the programs of an ordinary user keep their PIDs and results while all nodes reboot, including
// the server of the root and the node where the command was typed.
func TestRollingReboot(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"tmux", "vim", "node", "nginx", "pgbench"} {
		testkit.Program(t, program)
	}
	c := harness.StartCFS(t, 3, harness.WithProfile("wan"))
	for path, text := range roundFiles(t) {
		if got := c.RunLogin(1, text, "install", "/dev/stdin", "/"+path); got.Status != 0 {
			t.Fatalf("%+v", got)
		}
	}
	c.Script(1, "install -d -o nobody /srv/w")
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(2, "for step in initdb database start; do sh /srv/round.sh $step || exit; done")
	c.WaitOutput(2, "sh /srv/round.sh ready", "all work")
	before := c.Script(2, "sh /srv/round.sh list")

	c.StartJob(3, "round", "ssi reboot --rolling")
	defer func() {
		for n := range 3 {
			if t.Failed() {
				t.Logf("the round, as node %d knows it: %+v", n+1, c.RunLogin(id.Node(n+1), "", "clreg", "get", api.KeyRound))
			}
		}
	}()
	for n := range 3 {
		waitRebooted(c, n+1)
	}
	c.WaitMatch(1, "clreg get "+api.KeyRound, "Nodes 1-3 have rebooted")
	log := c.Script(1, "clreg get "+api.KeyRound)
	t.Log(strings.ReplaceAll(log, `","`, "\n"))
	logPauses(t, log)
	c.ExpectEqual("the processes and the shared memory", c.Script(2, "sh /srv/round.sh list"), before)
	c.Script(2, "sh /srv/round.sh ready; sh /srv/round.sh finish")
	c.WaitMatch(1, "echo "+wholeOutput, "^"+wholeResults+"\n$")
}

// TestPowerCutDuringRound: the loss of a second node ends only its own job, although the cluster has no quorum until
// the rebooting node is back. The round then finishes.
func TestPowerCutDuringRound(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3)
	for _, n := range harness.FirstNodes(3) {
		c.WaitOutput(n, "findmnt -no FSTYPE /", api.KindCFS)
		c.Script(n, "cd /; setsid -f sleep 9876"+n.String()+" </dev/null >/dev/null 2>&1")
		c.WaitProcesses(n, "sleep 9876"+n.String(), 1)
	}
	const list = "pgrep -af '^sleep 9876[123]$'"
	survivors := c.Script(1, list+" | head -2")
	c.Script(1, "clusternode_setstate 3 SHUTDOWN") // so that the job of node 2 goes to node 1
	c.Script(1, "setsid -f ssi reboot --rolling --node 2 </dev/null >/run/round 2>&1")
	c.WaitOutput(1, "cat /run/round", "Rebooting node2")
	c.WaitLog(1, "node=2 from=GOINGDOWN to=KCLEANUP")
	testkit.Must(t, c.Crash(c.Context(), 3))
	waitRebooted(c, 2)
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitOutput(1, "cat /run/round", "Node 2 has rebooted")
	c.WaitMatch(1, list, "^"+survivors+"\n$")
	c.Expect(nil, "where_pid "+strings.Fields(survivors)[3], "^2\n$")
}

// TestRoundInTmux: the tmux in which a round is typed is a job like any other, and the command shows the whole round.
// ssi drain cannot move itself, and says so.
func TestRoundInTmux(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	testkit.Program(t, "tmux")
	c := harness.StartCFS(t, 3)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(2, `cd /srv; tmux new -d 'sleep 98761' \; neww 'ssi drain -n 2 >dry 2>&1
ssi reboot --rolling --node 2 >round 2>&1; echo status $? >>round; sleep 98762' </dev/null >/dev/null 2>&1`)
	waitRebooted(c, 2)
	c.WaitMatch(1, "cat /srv/round", "Node 2 has rebooted.\nstatus 0\n$")
	c.Expect(nil, "cat /srv/dry; where_pid $(pgrep -xf 'sleep 98761')", "(?s)this command runs in it.*\n2\n$")
}
