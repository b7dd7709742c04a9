package process_test

import (
	"context"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// A conformance program prints facts about processes it started, see
// testdata/conformance/conform.h: on one plain Linux machine, which is the
// oracle, and on a cluster whose other node has those processes.
type conformance struct {
	name  string
	facts int // minimum number of facts printed
	// onnode is how processes are created on the other node. With -l they get that node's PIDs, so all calls on them
	// go there. Otherwise they have the PID, parent, group and session of their local surrogate.
	onnode string
	// differ are facts, or lines of the oracle, that are not the same across nodes.
	differ []string
}

func conformances() []conformance {
	const (
		there = "onnode -l 2"
		place = "onnode 2"
	)
	return []conformance{
		// SIGCONT is permitted within a session, but the remote process is in another session.
		{name: "kill", facts: 65, onnode: there, differ: []string{"alice: kill(root's, 18)", "alice: kill(bob's, 18)"}},
		{name: "killpg", facts: 30, onnode: place},
		{name: "killall", facts: 12, onnode: there},
		{name: "sigqueue", facts: 30, onnode: there},
		{name: "burst", facts: 4, onnode: place},
		{name: "tkill", facts: 24, onnode: there},
		{name: "pidfd", facts: 34, onnode: there},
		{name: "priority", facts: 40, onnode: place},
		{name: "scheduling", facts: 34, onnode: there},
		{name: "affinity", facts: 20, onnode: there},
		{name: "limits", facts: 22, onnode: place},
		{name: "ioprio", facts: 21, onnode: place},
		{name: "ids", facts: 40, onnode: place},
		{name: "waits", facts: 40, onnode: place},
		// Only a terminal can send a signal that is marked as coming from a terminal.
		{name: "session", facts: 28, onnode: place, differ: []string{
			"^C: a", "^C: b", "^\\: a", "^\\: b", "new size: a", "new size: b", "^C: c", "hang-up: a", "hang-up: b",
		}},
		{name: "orphan", facts: 17, onnode: place},
		{name: "procfs", facts: 140, onnode: place},
	}
}

// conformancePatience is more than the alarm that ends each program.
const conformancePatience = 5 * testkit.Patience

// TestConformance runs each program twice on plain Linux, to check that its output is deterministic, and then on the
// cluster.
func TestConformance(t *testing.T) {
	t.Parallel()
	dir := buildConformance(t)
	var c *harness.Cluster
	for _, p := range conformances() {
		if c == nil {
			c = harness.Start(t, 2, func(o *lab.Options) { o.Share = append(o.Share, dir) })
		}
		t.Run(p.name, func(t *testing.T) {
			path := filepath.Join(dir, p.name)
			want := plainLinux(t, path)
			lines := strings.Split(strings.TrimSuffix(want, "\n"), "\n")
			if len(lines)-1 < p.facts || lines[len(lines)-1] != "end" {
				t.Fatalf("it should tell %d facts and then \"end\":\n%s", p.facts, want)
			}
			compare(t, "plain Linux", lines, plainLinux(t, path), nil)
			c := c.For(t)
			got := c.RunLogin(1, "", "env", "ONNODE="+p.onnode, path)
			compare(t, "the cluster", lines, got.Stdout, p.differ)
			if got.Status != 0 || got.Stderr != "" {
				t.Errorf("the cluster: status %d, stderr %q", got.Status, got.Stderr)
			}
		})
	}
}

// compare reports lines that differ from the oracle's. Every fact in differ must differ, so that fixed cases are
// removed from the list.
func compare(t *testing.T, where string, want []string, output string, differ []string) {
	t.Helper()
	got := strings.Split(strings.TrimSuffix(output, "\n"), "\n")
	for i := range max(len(want), len(got)) {
		var w, g string
		if i < len(want) {
			w = want[i]
		}
		if i < len(got) {
			g = got[i]
		}
		fact, _, _ := strings.Cut(w, " = ")
		if (w != g) != (slices.Contains(differ, fact) || slices.Contains(differ, w)) {
			t.Errorf("%s, line %d: %q, the oracle says %q", where, i+1, g, w)
		} else if w != g && strings.HasSuffix(g, " = never") { // an event may differ, but must occur
			t.Errorf("%s, line %d: %q", where, i+1, g)
		}
	}
}

// plainLinux runs a command in a PID and a mount namespace of its own, where a
// shell is PID 1, and returns its output.
func plainLinux(t *testing.T, argv ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), conformancePatience)
	defer cancel()
	runtime.LockOSThread() // the command dies with this thread (PR_SET_PDEATHSIG), and parallel tests end threads
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", `mount -t proc proc /proc && "$@"; exit $?`, "sh"}, argv...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS, Unshareflags: unix.CLONE_NEWNS, Pdeathsig: unix.SIGKILL}
	cmd.Dir = "/" // as in the cluster
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil || stderr.String() != "" {
		t.Fatalf("plain Linux: %v, stderr %q\n%s", err, stderr.String(), out)
	}
	return string(out)
}

// buildConformance compiles the programs.
func buildConformance(t *testing.T) string {
	t.Helper()
	dir := testkit.Dir(t)
	sources, err := filepath.Glob("../testdata/conformance/*.c")
	if err != nil || len(sources) != len(conformances())+1 {
		t.Fatalf("%d programs in testdata/conformance (%v), %d in the table", len(sources)-1, err, len(conformances()))
	}
	for _, src := range sources {
		harness.Compile(t, filepath.Join(dir, strings.TrimSuffix(filepath.Base(src), ".c")), src)
	}
	return dir
}
