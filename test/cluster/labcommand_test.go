package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// ssiLab runs `ssi lab` on this machine, as a user does.
func ssiLab(t *testing.T, stdin string, args ...string) harness.Result {
	t.Helper()
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), harness.Binary(), append([]string{"lab"}, args...)...)
	var out, errs bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("ssi lab %v: %v", args, err)
	}
	status := cmd.ProcessState.ExitCode()
	if status < 0 {
		status = 128 + int(cmd.ProcessState.Sys().(interface{ Signal() unix.Signal }).Signal())
	}
	return harness.Result{Stdout: out.String(), Stderr: errs.String(), Status: status}
}

// leftovers lists what labs with this name prefix have left on the host.
func leftovers(t *testing.T, prefix string) (left []string) {
	t.Helper()
	for _, dir := range []string{"/run/ssi-lab", "/sys/fs/cgroup"} {
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		for _, e := range entries {
			if strings.Contains(e.Name(), prefix) {
				left = append(left, dir+"/"+e.Name())
			}
		}
	}
	mounts, err := os.ReadFile("/proc/self/mounts")
	testkit.Must(t, err)
	for line := range strings.Lines(string(mounts)) {
		if strings.Contains(line, prefix) {
			left = append(left, "mount "+line)
		}
	}
	return left
}

// TestLabRun: `ssi lab run` passes on its command's streams and exit status, and leaves nothing behind.
func TestLabRun(t *testing.T) {
	t.Parallel()
	name := "TestLabRun" + harness.UniqueSuffix()
	got := ssiLab(t, "some input\n", "run", "--name", name, "-n", "3", "--", "sh", "-c", "cat; clusternode_num; onall uname -n | sort; echo on stderr >&2; exit 42")
	if (got != harness.Result{Stdout: "some input\n1\nnode1: node1\nnode2: node2\nnode3: node3\n", Stderr: "on stderr\n", Status: 42}) {
		t.Errorf("lab run: %+v", got)
	}
	for _, test := range []struct {
		args   []string
		status int
		says   string
	}{
		{[]string{"run", "--name", name, "-n", "1", "--", "nosuchprogram"}, 127, "nosuchprogram"},
		{[]string{"run", "--name", name, "-n", "0"}, 2, ""},
		{[]string{"run", "--name", "no/name"}, 255, "no/name"},
		{[]string{"status", "--name", "none"}, 1, "none"},
		{[]string{"exec", "--name", "none", "1", "true"}, 255, "none"},
	} {
		got := ssiLab(t, "", test.args...)
		if got.Status != test.status || !strings.Contains(got.Stderr, test.says) || got.Stdout != "" {
			t.Errorf("ssi lab %v: %+v", test.args, got)
		}
	}
	if left := leftovers(t, name); left != nil {
		t.Errorf("left: %q", left)
	}
}

// TestTwoLabs: two labs side by side, with the same addresses, each its own
// cluster; one is crashed and ended, the other does not notice.
func TestTwoLabs(t *testing.T) {
	t.Parallel()
	names := []string{"TwoLabs-a" + harness.UniqueSuffix(), "TwoLabs-b" + harness.UniqueSuffix()}
	t.Cleanup(func() {
		for _, name := range names {
			ssiLab(t, "", "down", "--name", name)
		}
	})
	var both sync.WaitGroup
	for _, name := range names {
		both.Go(func() {
			if got := ssiLab(t, "", "up", "--name", name, "-n", "2", "--timeout", "60s"); got.Status != 0 {
				t.Errorf("lab up: %+v", got)
			}
		})
	}
	both.Wait()
	for _, name := range names {
		ssiLab(t, "", "exec", "--name", name, "1", "clreg", "put", "-q", "/lab", name)
	}
	if got := ssiLab(t, "", "crash", "--name", names[0], "1"); got.Status != 0 {
		t.Errorf("lab crash: %+v", got)
	}
	if got := ssiLab(t, "", "status", "--name", names[0]); got.Status != 0 || !strings.Contains(got.Stdout, "off") {
		t.Errorf("lab status: %+v", got)
	}
	if got := ssiLab(t, "", "exec", "--name", names[1], "2", "sh", "-c", "clreg get /lab; onnode 1 clustername"); (got != harness.Result{Stdout: names[1] + "\n" + names[1] + "\n", Stderr: "", Status: 0}) {
		t.Errorf("the other lab: %+v", got)
	}
	if got := ssiLab(t, "", "down", "--name", names[0]); got.Status != 0 {
		t.Errorf("lab down: %+v", got)
	}
	if left := leftovers(t, names[0]); left != nil {
		t.Errorf("left: %q", left)
	}
	if got := ssiLab(t, "to node 2\n", "exec", "--name", names[1], "1", "onnode", "2", "cat"); (got != harness.Result{Stdout: "to node 2\n", Stderr: "", Status: 0}) {
		t.Errorf("the other lab after the end of the first: %+v", got)
	}
}
