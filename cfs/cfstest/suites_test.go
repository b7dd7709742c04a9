package cfstest_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

func needSuites(t *testing.T) {
	t.Helper()
	if os.Getenv("SSI_TEST_CFS_SUITES") == "" {
		t.Skip("skipped: SSI_TEST_CFS_SUITES is not set: `make test-all AREA=cfs-suites` takes ten minutes")
	}
}

// startSuite starts a cluster for a program of others.
func startSuite(t *testing.T, program string) *cfstest.Cluster {
	t.Helper()
	needSuites(t)
	testkit.Program(t, program)
	return cfstest.Start(t, cfstest.Options{FS: "ext4", Size: 4 << 30, Patience: 10 * time.Minute, Local: *localFlag})
}

// script is the output of a script that shows by it that it gets on.
type script struct {
	c    *cfstest.Cluster
	text strings.Builder
}

func (s *script) Write(b []byte) (int, error) {
	s.c.Alive()
	return s.text.Write(b)
}

// runScript runs a script in the root of a node. It must succeed, and say a word.
func runScript(c *cfstest.Cluster, node int, word, text string, args ...string) (string, error) {
	c.Alive()
	out, cmd := &script{c: c}, c.Command(c.Dir(node), text, args...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = out, out, time.Minute
	if err := cmd.Run(); err != nil || !strings.Contains(out.text.String(), word) {
		return "", fmt.Errorf("node %d: %s %s: %v\n%s", node, text, args, err, &out.text)
	}
	return out.text.String(), nil
}

// onBoth runs a script on two nodes at once; its argument is the node.
func onBoth(t *testing.T, c *cfstest.Cluster, word, text string) {
	t.Helper()
	var both errgroup.Group
	for node := 1; node <= 2; node++ {
		both.Go(func() error { _, err := runScript(c, node, word, text, fmt.Sprint(node)); return err })
	}
	testkit.Must(t, both.Wait())
}

func TestSuitePjdfstest(t *testing.T) {
	dir := os.Getenv("SSI_TEST_PJDFSTEST")
	if dir == "" {
		t.Skip("skipped: SSI_TEST_PJDFSTEST does not name a directory in which github.com/pjd/pjdfstest is built")
	}
	c := startSuite(t, "prove")
	out, err := runScript(c, 1, "Result: PASS", `prove -r "$1/tests"`, dir)
	testkit.Must(t, err)
	t.Log(out[strings.LastIndex(out, "Files="):])
	testkit.Must(t, allAgree(c))
}

// What one node writes, it verifies, and then the other one.
func TestSuiteFio(t *testing.T) {
	c := startSuite(t, "fio")
	for name, job := range map[string]string{
		"sequential": "--rw=write --bs=1m --size=256m",
		"random":     "--rw=randwrite --bsrange=512-64k --size=32m --numjobs=2 --fsync=200",
		"mmap":       "--rw=randwrite --bs=4k --size=16m --ioengine=mmap",
		"direct":     "--rw=randwrite --bs=16k --size=32m --ioengine=libaio --iodepth=16 --direct=1",
	} {
		t.Run(name, func(t *testing.T) {
			text := "fio --name=" + name + " --verify=crc32c --verify_fatal=1 --verify_state_save=0 " + job
			_, err := runScript(c, 1, "err= 0", text)
			testkit.Must(t, err)
			_, err = runScript(c, 2, "err= 0", text+" --verify_only")
			testkit.Must(t, err)
		})
	}
	testkit.Must(t, allAgree(c))
}

func TestSuiteDbench(t *testing.T) {
	c := startSuite(t, "dbench")
	// dbench reports a failure of semget(2) if that returns the ID 0, as it does first after a boot.
	onBoth(t, c, "Throughput", `mkdir "$1" && dbench -D "$1" -t 20 2 >"$1.out" 2>&1; status=$?
		cat "$1.out"; ! grep -v 'create barrier semaphore' "$1.out" | grep -qE 'ERROR|failed' && exit $status`)
	testkit.Must(t, allAgree(c))
}

// The stressors of the class filesystem that keep to their directory, and those of mapped files.
func TestSuiteStressNG(t *testing.T) {
	needSuites(t)
	for _, stressor := range []string{"access", "chdir --chdir-dirs 256", "chmod", "chown",
		"copy-file --copy-file-bytes 128m", "dentry", "dir --dir-dirs 512", "dirdeep --dirdeep-inodes 2000", "dirmany",
		"fallocate --fallocate-bytes 32m", "fcntl", "filename", "flock", "fpunch", "fsize", "hdd --hdd-bytes 32m",
		"link", "lockf", "lockofd", "mknod", "mmap --mmap-file --mmap-bytes 4m", "msync --msync-bytes 4m",
		"readahead --readahead-bytes 16m", "rename", "seek", "sendfile", "symlink", "touch", "utime", "xattr"} {
		name, options, _ := strings.Cut(stressor, " ")
		t.Run(name, func(t *testing.T) {
			c := startSuite(t, "stress-ng")
			onBoth(t, c, " successful run", "stress-ng --temp-path . --verify --timeout 3 --"+name+" 2 "+options)
			testkit.Must(t, allAgree(c))
		})
	}
}
