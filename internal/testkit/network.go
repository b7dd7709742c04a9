package testkit

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

// InOwnNetwork is set in the environment of a test whose network is its own.
const InOwnNetwork = "SSI_TEST_OWN_NETWORK"

// OwnNetwork runs the calling test once more, in a process with a network
// namespace of its own, and reports whether this is that process. The other one
// does nothing else.
func OwnNetwork(t *testing.T) bool {
	t.Helper()
	if os.Getenv(InOwnNetwork) != "" {
		return true
	}
	NeedRoot(t, "it makes network namespaces")
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=120s")
	cmd.Env = append(os.Environ(), InOwnNetwork+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // Pdeathsig is of the thread
	defer runtime.UnlockOSThread()
	out, err := cmd.CombinedOutput()
	t.Logf("in its own network:\n%s", out)
	Must(t, err)
	if strings.Contains(string(out), "--- SKIP: "+t.Name()) {
		t.Skip("the reason is above")
	}
	return false
}
