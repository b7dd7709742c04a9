package rexec_test

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/testkit"
)

// Every queue between PID 1 and rexecd has a limit, so an exit report can be lost. The caller must not wait forever.
func TestLostExitReport(t *testing.T) {
	base := t.TempDir()
	m1, m2 := boot(t, base, 1), boot(t, base, 2)
	testkit.Must(t, m2.call("test.dropExits"))
	wantErrs, want := "", 7
	if !pidfdHasStatus(t) {
		wantErrs, want = "onnode: node 2: sh has ended, but its exit status was lost\n", 255
	}
	if errs, status := start(t, m1, 2, "echo ready; exit 7").wait(); status != want || errs != wantErrs {
		t.Errorf("status %d, %q; want %d, %q", status, errs, want, wantErrs)
	}
}

// pidfdHasStatus reports whether the kernel keeps the status of a reaped process (Linux 6.15).
func pidfdHasStatus(t *testing.T) bool {
	cmd, pidfd, info := exec.Command("true"), -1, unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
	cmd.SysProcAttr = &syscall.SysProcAttr{PidFD: &pidfd}
	testkit.Must(t, cmd.Run())
	defer func() { _ = unix.Close(pidfd) }()
	return unix.IoctlPidfdInfo(pidfd, &info) == nil && info.Mask&unix.PIDFD_INFO_EXIT != 0
}

// After an outage, TCP can deliver a request long after its repetition has finished.
func TestDelayedRequestAfterRestart(t *testing.T) {
	base := t.TempDir()
	m1, m2 := boot(t, base, 1), boot(t, base, 2)
	testkit.Eventually(t, "a request is lost on a pooled stream", func() bool {
		testkit.Must(t, m1.call("test.silence"))
		testkit.Must(t, m1.onnode(2, "true").Run())
		return m1.call("test.delayed") == nil
	})
	testkit.Eventually(t, "the request is refused", func() bool { return m1.call("test.deliver") == nil })
	kill(t, m2.role("rexecd"))
	testkit.Must(t, m1.onnode(2, "true").Run())
	if err := m1.call("test.deliver"); err != nil {
		t.Errorf("after a restart of rexecd: %v", err)
	}
}

// A request that waited for a hung rexecd must not run after its caller has been told that the node is dead.
func TestQueuedRequestOfDeadNode(t *testing.T) {
	base := t.TempDir()
	m1, m2 := boot(t, base, 1), boot(t, base, 2)
	testkit.Must(t, m2.onnode(2, "true").Run())
	rexecd := m2.role("rexecd")
	testkit.Must(t, syscall.Kill(rexecd, syscall.SIGSTOP))
	cmd := m1.onnode(2, "touch", base+"/ran")
	testkit.Must(t, cmd.Start())
	testkit.Eventually(t, "the request is queued", func() bool { return hasBacklog(t, m2.dir+"/"+keeper.RexecSocket) })
	testkit.Must(t, m1.call("test.down2"))
	if _ = cmd.Wait(); cmd.ProcessState.ExitCode() != 255 {
		t.Fatalf("onnode: %v, want status 255", cmd.ProcessState)
	}
	kill(t, m2.role("node"))
	testkit.Must(t, syscall.Kill(rexecd, syscall.SIGCONT))
	m2.awaitReady()
	testkit.Must(t, m2.onnode(2, "true").Run())
	if _, err := os.Stat(base + "/ran"); err == nil {
		t.Error("the command ran after its caller had exited")
	}
}

// hasBacklog reports whether a connection to a Unix socket has not been accepted. Such a connection has no inode.
func hasBacklog(t *testing.T, path string) bool {
	sockets, err := os.ReadFile("/proc/net/unix")
	testkit.Must(t, err)
	return strings.Contains(string(sockets), " 0 "+path+"\n")
}
