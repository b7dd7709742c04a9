package ipc_test

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// bringTree copies the contents of a directory to /tmp/name on node 1.
func bringTree(c *harness.Cluster, dir, name string) {
	c.T.Helper()
	archive, err := exec.CommandContext(c.T.Context(), "tar", "-cC", dir, ".").Output()
	testkit.Must(c.T, err)
	if got := c.RunLogin(1, string(archive), "sh", "-c", "mkdir /tmp/$0 && tar -xC /tmp/$0", name); got.Status != 0 {
		c.T.Fatalf("%+v", got)
	}
}

// The differential tester of CFS finds no difference from a tmpfs.
func shmDifferential(c *harness.Cluster) {
	dir := c.T.TempDir()
	build := exec.CommandContext(c.T.Context(), "go", "test", "-c", "-vet=off", "-ldflags=-s", "-o",
		filepath.Join(dir, "tester"), "ssi/cfs/cfstest")
	if out, err := build.CombinedOutput(); err != nil {
		c.T.Fatalf("build the tester: %v\n%s", err, out)
	}
	bringTree(c, dir, "differ")
	for seed := range strings.FieldsSeq(cmp.Or(os.Getenv("SSI_TEST_SHM_SEEDS"), "2 6 15")) {
		c.Expect(nil, `mkdir /dev/shm/top; trap 'rm -r /dev/shm/top' EXIT
/tmp/differ/tester -test.run '^TestLikeTmpfs$' -like-tmpfs /dev/shm/top -steps 1500 -seed `+seed, "PASS")
	}
}

func shmPjdfstest(c *harness.Cluster) {
	dir := os.Getenv("SSI_TEST_PJDFSTEST")
	if dir == "" {
		c.T.Skip("skipped: SSI_TEST_PJDFSTEST does not name a directory in which github.com/pjd/pjdfstest is built")
	}
	bringTree(c, dir, "pjdfstest")
	for script := range strings.FieldsSeq(c.Script(1, "ls /tmp/pjdfstest/tests/*/*.t")) {
		c.Expect(nil, "cd /dev/shm && prove "+script+" 2>&1", "Result: PASS")
	}
	c.Script(1, "rm -rf /dev/shm/pjdfstest_*")
}
