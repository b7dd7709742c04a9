package ipc_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// ltpResults returns the number of passed checks in a Linux Test Project case's output, and the lines about the other
// checks.
func ltpResults(output string) (passed int, bad []string) {
	return strings.Count(output, "TPASS"), regexp.MustCompile(`(?m)^.*(TFAIL|TBROK).*$`).FindAllString(output, -1)
}

// ltpKnownFailure returns why a case is expected to do worse than on Linux, or "".
func ltpKnownFailure(name, spread string) string {
	switch {
	case name == "shmctl01":
		return "it takes a child that sleeps for one that has done its shmat, and a caught call sleeps"
	case spread != "none" && name == "shmctl05":
		return "it waits for remap_file_pages to fail, which knows nothing of a segment that is shared"
	case spread != "none" && slices.Contains([]string{"msgget04", "msgget05", "shmget05", "shmget06"}, name):
		return "it chooses an identifier by a sysctl, and that one is its node's own"
	}
	return ""
}

// ltpCase is a program of the Linux Test Project, or the source of one of its Open POSIX Test Suite.
type ltpCase struct{ name, path string }

func ltpCases(t *testing.T, tree string) (all []ltpCase) {
	for _, pattern := range []string{"kernel/syscalls/[sm][esh][mg]*/[sm][esh][mg]*[0-9]", "kernel/syscalls/mq_*/mq_*[0-9]",
		"open_posix_testsuite/conformance/interfaces/mq_*/[0-9]*.c"} {
		paths, err := filepath.Glob(tree + "/testcases/" + pattern)
		if err != nil || len(paths) == 0 {
			t.Fatalf("%s has no cases %s: %v", tree, pattern, err)
		}
		for _, path := range paths {
			name, source := strings.CutSuffix(filepath.Base(path), ".c")
			if source {
				name = filepath.Base(filepath.Dir(path)) + "_" + name
			}
			if name != "shmget02" { // it sets the host's vm.nr_hugepages
				all = append(all, ltpCase{name, path})
			}
		}
	}
	return all
}

// program compiles the case if it is a source file. Such a case reports by exit status, which is converted to a result
// line like those of the other cases.
func (k ltpCase) program(t *testing.T, tree string) (path, after string) {
	if filepath.Ext(k.path) != ".c" {
		return k.path, ""
	}
	path, suite := filepath.Join(t.TempDir(), k.name), tree+"/testcases/open_posix_testsuite"
	if out, err := exec.Command("gcc", "-w", "-I"+suite+"/include", k.path, suite+"/lib/common.c", "-o", path).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return path, " && echo TPASS || echo TFAIL: status $?"
}

// TestIPCSuite: the cases of System V and of POSIX message queues of the Linux Test Project do no worse on a node, and spread over
// two, than on plain Linux.
func TestIPCSuite(t *testing.T) {
	tree := os.Getenv("SSI_TEST_LTP")
	if tree == "" {
		t.Skip("skipped: SSI_TEST_LTP=DIR names a tree of the Linux Test Project in which sem*, msg*, shm* and mq_* of syscalls are built")
	}
	cases := ltpCases(t, tree)
	c := harness.Start(t, 2, harness.WithProfile("lan"), func(o *lab.Options) { o.Root = "/" })
	source, err := os.ReadFile("testdata/spread.c")
	testkit.Must(t, err)
	if got := c.RunLogin(1, string(source), "gcc", "-shared", "-fPIC", "-xc", "-", "-o", "/srv/spread.so"); got.Status != 0 {
		t.Fatalf("%+v", got)
	}
	const brief = "LTP_RUNTIME_MUL=0.1 " // shortens cases that repeat a race
	for _, k := range cases {
		c.Subtest(k.name, func(c *harness.Cluster) {
			path, after := k.program(c.T, tree)
			plain, _ := exec.Command("unshare", "--ipc", "sh", "-c", brief+"$0"+after, path).CombinedOutput()
			want, wrong := ltpResults(string(plain))
			if k.name == "mq_notify03" { // one of its threads may exit before another reports its check
				want = min(want, 6)
			}
			program, err := os.ReadFile(path)
			testkit.Must(c.T, err)
			c.RunLogin(1, string(program), "install", "/dev/stdin", "/srv/"+k.name)
			for _, spread := range []string{"none", "callers", "children"} {
				got := c.RunLogin(1, "", "sh", "-c", brief+"TMPDIR=/srv LD_PRELOAD=/srv/spread.so SPREAD=$0 /srv/$1 2>&1"+after+
					"; ipcrm -a", spread, k.name).Stdout
				if k.name == "mq_open01" { // it sets that limit, and may restore it on the other node
					c.Must(1, "sh", "-c", "echo 256 >/proc/sys/fs/mqueue/queues_max")
				}
				passed, bad := ltpResults(got)
				c.T.Logf("%s: %d passed, on Linux %d; %d moves, %d refused", spread, passed, want,
					strings.Count(got, "spread: moved"), strings.Count(got, "spread: refused"))
				if passed < want || len(bad) > len(wrong) {
					if why := ltpKnownFailure(k.name, spread); why != "" {
						testkit.ExpectFailure(c.T, why, true)
						return
					}
					c.T.Errorf("spread: %s\n%s", spread, got)
				}
			}
			if why := ltpKnownFailure(k.name, "children"); why != "" && want > 0 {
				testkit.ExpectFailure(c.T, why, false)
			}
		})
	}
}
