package migrate_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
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

// TestProgramsOutliveReboot: vim and make in tmux, a JVM, Node.js, nginx with a loopback backend and a command of
// onnode survive the reboot of their node.
func TestProgramsOutliveReboot(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	for _, program := range []string{"tmux", "vim", "java", "node", "nginx"} {
		testkit.Program(t, program)
	}
	c := harness.StartCFS(t, 3, harness.WithProfile("wan"))
	c.Install("programs.sh")
	c.Script(1, "useradd -s /bin/sh worker; install -d -o worker /srv/w")
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	const worker = "cd /srv/w; setpriv --reuid=worker --regid=worker --clear-groups "
	c.Script(2, worker+"sh /srv/programs.sh")
	c.WaitOutput(2, "cd /srv/w; echo *.ready", "java.ready node.ready onnode.ready")
	const list = "ps -u worker -o pid=,comm= | grep -E 'tmux|vim|make|java|python3|nginx|node$'"
	before := c.Script(2, list)

	c.Script(1, "ssi reboot --rolling --node 2 --node 3")
	c.ExpectEqual("the processes", c.Script(2, list), before)
	c.Script(3, "touch /srv/w/go; "+worker+"tmux send -t edit ' more' Escape :wq Enter")
	c.WaitMatch(1, "cd /srv/w; cat java.out make.out node.out onnode.out vim.out nginx.log",
		"^right\n0\nright\nright\ntext more\n$")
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
	testkit.Must(t, c.Crash(c.Context(), 3))
	waitRebooted(c, 2)
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitOutput(1, "cat /run/round", "have rebooted")
	c.WaitMatch(1, list, "^"+survivors+"\n$")
	c.Expect(nil, "where_pid "+strings.Fields(survivors)[3], "^2\n$")
}
