package test

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"ssi/internal/testkit"
)

// bringTree copies the contents of a directory to /tmp/name on node 1.
func (c *cluster) bringTree(dir, name string) {
	c.t.Helper()
	archive, err := exec.CommandContext(c.t.Context(), "tar", "-cC", dir, ".").Output()
	testkit.Must(c.t, err)
	if got := c.login(1, string(archive), "sh", "-c", "mkdir /tmp/$0 && tar -xC /tmp/$0", name); got.status != 0 {
		c.t.Fatalf("%+v", got)
	}
}

// The differential tester of CFS finds no difference from a tmpfs.
func shmDifferential(c *cluster) {
	dir := c.t.TempDir()
	build := exec.CommandContext(c.t.Context(), "go", "test", "-c", "-vet=off", "-ldflags=-s", "-o",
		filepath.Join(dir, "tester"), "ssi/cfs/cfstest")
	if out, err := build.CombinedOutput(); err != nil {
		c.t.Fatalf("build the tester: %v\n%s", err, out)
	}
	c.bringTree(dir, "differ")
	for seed := range strings.FieldsSeq(cmp.Or(os.Getenv("SSI_TEST_SHM_SEEDS"), "2 6 15")) {
		c.stock(nil, `mkdir /dev/shm/top; trap 'rm -r /dev/shm/top' EXIT
/tmp/differ/tester -test.run '^TestLikeTmpfs$' -like-tmpfs /dev/shm/top -steps 1500 -seed `+seed, "PASS")
	}
}

func shmPjdfstest(c *cluster) {
	dir := os.Getenv("SSI_TEST_PJDFSTEST")
	if dir == "" {
		c.t.Skip("skipped: SSI_TEST_PJDFSTEST does not name a directory in which github.com/pjd/pjdfstest is built")
	}
	c.bringTree(dir, "pjdfstest")
	for script := range strings.FieldsSeq(c.user(1, "ls /tmp/pjdfstest/tests/*/*.t")) {
		c.stock(nil, "cd /dev/shm && prove "+script+" 2>&1", "Result: PASS")
	}
	c.user(1, "rm -rf /dev/shm/pjdfstest_*")
}
