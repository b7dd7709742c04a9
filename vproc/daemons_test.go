package vproc

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"testing"

	"ssi/internal/testkit"
)

const roleEnv = "SSI_TEST_ROLE" // makes the process pose as a daemon until EOF on stdin

func TestMain(m *testing.M) {
	if os.Getenv(roleEnv) != "" {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// Daemons are found as they start and exit, with and without the cache.
func TestDaemons(t *testing.T) {
	testkit.NeedRoot(t, "only root's processes count as daemons")
	own, err := os.Readlink("/proc/self/exe")
	if err != nil {
		t.Skip("needs /proc:", err)
	}
	running := map[string]*exec.Cmd{}
	start := func(key, role string) int {
		cmd := &exec.Cmd{Path: own, Args: []string{"ssi", role}, Env: append(os.Environ(), roleEnv+"=1")}
		in, err := cmd.StdinPipe()
		if err == nil {
			err = cmd.Start()
		}
		testkit.Must(t, err)
		t.Cleanup(func() { _, _ = in.Close(), cmd.Wait() })
		running[key] = cmd
		// Start returns before the kernel has set up the arguments (fs/exec.c, begin_new_exec).
		testkit.Eventually(t, "role "+role+" has arguments", func() bool {
			b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", cmd.Process.Pid))
			return err == nil && len(b) > 0
		})
		return cmd.Process.Pid
	}
	r := &daemons{}
	check := func(what string, remembered bool) {
		t.Helper()
		var want []int
		for _, cmd := range running {
			want = append(want, cmd.Process.Pid)
		}
		for range 2 {
			got := r.pids()
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) || (len(r.known) > 0) != remembered {
				t.Errorf("%s: %v, %v remembered, want %v", what, got, r.known, want)
			}
		}
	}
	end := func(key string) {
		_, _ = running[key].Process.Kill(), running[key].Wait()
		delete(running, key)
	}
	check("none", false)
	for _, role := range []string{"init", "mount", "spawn", "rexecd"} {
		start(role, role)
	}
	check("all but one", false)
	start("node", "node")
	check("all", true)
	end("mount")
	check("one has ended", false)
	start("mount", "mount")
	check("it was started anew", true)
	end("spawn")
	start("spawn", "spawn")
	check("another one was", true)
	end("node")
	start("copy", "spawn")
	check("two of one, one missing", false)
	start("node", "node")
	check("a copy", false)
	end("copy")
	start("other", "cluster")
	delete(running, "other")
	check("all, and a command", true)
}
