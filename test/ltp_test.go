package test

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
)

// ltpResults is how many checks of a case of the Linux Test Project have passed, and its lines about those that have not.
func ltpResults(output string) (passed int, bad []string) {
	return strings.Count(output, "TPASS"), regexp.MustCompile(`(?m)^.*(TFAIL|TBROK).*$`).FindAllString(output, -1)
}

// ltpExcuse is why a case may do worse, if it may.
func ltpExcuse(name, spread string) string {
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

// TestIPCSuite: the System V cases of the Linux Test Project do no worse on a node, and spread over two, than on plain Linux.
func TestIPCSuite(t *testing.T) {
	tree := os.Getenv("SSI_TEST_LTP")
	if tree == "" {
		t.Skip("skipped: SSI_TEST_LTP=DIR names a tree of the Linux Test Project in which sem*, msg* and shm* are built")
	}
	cases, err := filepath.Glob(tree + "/testcases/kernel/syscalls/[sm][esh][mg]*/[sm][esh][mg]*[0-9]")
	testkit.Must(t, err)
	// That one sets vm.nr_hugepages, which is the machine's.
	cases = slices.DeleteFunc(cases, func(path string) bool { return filepath.Base(path) == "shmget02" })
	if len(cases) == 0 {
		t.Fatalf("%s has no cases", tree)
	}
	c := start(t, 2, profile("lan"), func(o *lab.Options) { o.Root = "/" })
	source, err := os.ReadFile("testdata/spread.c")
	testkit.Must(t, err)
	if got := c.login(1, string(source), "gcc", "-shared", "-fPIC", "-xc", "-", "-o", "/srv/spread.so"); got.status != 0 {
		t.Fatalf("%+v", got)
	}
	const brief = "LTP_RUNTIME_MUL=0.1" // of those that try a race again and again
	for _, path := range cases {
		c.each(filepath.Base(path), func(c *cluster) {
			plain, _ := exec.Command("unshare", "--ipc", "env", brief, path).CombinedOutput()
			want, wrong := ltpResults(string(plain))
			program, err := os.ReadFile(path)
			testkit.Must(c.t, err)
			name := "/srv/" + filepath.Base(path)
			c.login(1, string(program), "install", "/dev/stdin", name)
			for _, spread := range []string{"none", "callers", "children"} {
				got := c.login(1, "", "sh", "-c", brief+" TMPDIR=/srv LD_PRELOAD=/srv/spread.so SPREAD=$0 $1 2>&1; ipcrm -a", spread, name).stdout
				passed, bad := ltpResults(got)
				c.t.Logf("%s: %d passed, on Linux %d; %d moves, %d refused", spread, passed, want,
					strings.Count(got, "spread: moved"), strings.Count(got, "spread: refused"))
				if passed < want || len(bad) > len(wrong) {
					if why := ltpExcuse(filepath.Base(path), spread); why != "" {
						c.t.Skipf("skipped: spread %s: %s", spread, why)
					}
					c.t.Errorf("spread: %s\n%s", spread, strings.Join(bad, "\n"))
				}
			}
		})
	}
}
