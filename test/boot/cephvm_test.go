package boot_test

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesCeph: machines without a disk use a root on a CephFS.
func TestMachinesCeph(t *testing.T) {
	t.Parallel()
	if os.Getenv("SSI_TEST_CEPH") == "" {
		t.Skip("skipped: it needs Ceph; `make test-all AREA=ceph` installs that and runs it")
	}
	m := harness.StartSite(t, harness.Site{Root: "ceph:10.55.0.9:/", Count: 2, Voters: 1})
	files := startCeph(t, m)
	m.InitCluster()
	m.WaitNetboot()
	m.WaitOutput(m.First, "ssi status", "fs authorize") // it has no key yet
	keyring, err := os.ReadFile(filepath.Join(filepath.Dir(files), "keyring"))
	testkit.Must(t, err)
	key := regexp.MustCompile(`\[client\.ssi\]\s+key = (\S+)`).FindSubmatch(keyring)
	m.Must(m.First, "mkdir /etc/ceph; printf '[client.ssi]\\nkey = "+string(key[1])+"\\n' >/etc/ceph/ceph.client.ssi.keyring")

	second := m.NetbootNode(2)
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	m.WaitOutput(m.First, "ssi onnode 2 stat -f -c %T /", "ceph")
	m.Must(m.First, "ssi onnode 2 sh -c 'echo hello >/srv/file'")
	if b, err := os.ReadFile(filepath.Join(files, "srv/file")); err != nil || string(b) != "hello\n" {
		t.Errorf("a file of node 2, seen from elsewhere: %q, %v", b, err)
	}
	for _, on := range []string{"ssi clreg get /sys/root", "ssi mounts --json", "dmesg", "ssi onnode 2 cat /proc/mounts", "ssi clreg get /sys/secret/root 2>&1 || :"} {
		if out := m.Must(m.First, on); strings.Contains(out, string(key[1])) {
			t.Errorf("%s shows the key", on)
		}
	}
}

// startCeph starts Ceph at 10.55.0.9 with a Debian root on its CephFS, and returns the mount point on the host.
func startCeph(t *testing.T, m *harness.Machines) (files string) {
	t.Helper()
	debian, dir := vmtest.DebianRoot(t, ""), t.TempDir()
	cmd := exec.Command("testdata/ceph.sh", dir, "10.55.0.9", debian)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err := cmd.StdinPipe()
	testkit.Must(t, err)
	out, err := cmd.StdoutPipe()
	testkit.Must(t, err)
	log, err := os.Create(filepath.Join(dir, "said"))
	testkit.Must(t, err)
	defer func() { _ = log.Close() }()
	cmd.Stderr = log
	testkit.Must(t, m.Netns("ic", "ceph", "10.55.0.9/24").Do(cmd.Start))
	t.Cleanup(func() {
		_ = in.Close()
		_ = cmd.Wait() // it ends by a signal
		if err := unix.Kill(-cmd.Process.Pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
			t.Errorf("end Ceph: %v", err)
		}
	})
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if lines.Text() == "ready" {
			return filepath.Join(dir, "mnt")
		}
	}
	said, _ := os.ReadFile(log.Name())
	t.Fatalf("Ceph does not start: %s", said)
	return ""
}
