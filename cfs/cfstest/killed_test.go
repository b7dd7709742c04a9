package cfstest_test

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"testing"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// blocked starts a script that is to wait for a server which is away, and returns once it does. What it has done
// before it reads a line, it has done while that was there.
func blocked(t *testing.T, c *Cluster, before, script string, fault Step) *exec.Cmd {
	cmd := exec.Command("sh", "-ec", `cd "$0"; `+before+`; echo; read x; `+script, c.Dir(1))
	in, err := cmd.StdinPipe()
	testkit.Must(t, err)
	out, err := cmd.StdoutPipe()
	testkit.Must(t, err)
	testkit.Must(t, cmd.Start())
	_, err = out.Read(make([]byte, 1))
	testkit.Must(t, err)
	c.Do(fault)
	fmt.Fprintln(in)
	testkit.Eventually(t, "it waits for its mount", func() bool {
		for range 100 { // and not just for an answer that comes
			stack, err := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", cmd.Process.Pid))
			if err != nil || !regexp.MustCompile("request_wait_answer|fuse_").Match(stack) {
				return false
			}
		}
		return true
	})
	return cmd
}

// A program that waits for a server which is away can be killed, and all nodes agree on what it has done.
func TestKilledWhileWaiting(t *testing.T) {
	for name, script := range map[string]string{
		"lookup": "test -e never-asked-for",
		"write":  "while :; do echo more >>file; done",
		"create": "i=0; while :; do : >dir/$((i+=1)); done",
		"rename": "exec mv dir other",
		"lock":   "exec flock file true",
	} {
		t.Run(name, func(t *testing.T) {
			c := Start(t, Options{})
			cmd := blocked(t, c, "echo text >file; mkdir dir; test ! -e other", script, Kill(Server))
			testkit.Must(t, cmd.Process.Kill())
			if err := cmd.Wait(); err == nil || cmd.ProcessState.Exited() {
				t.Errorf("it has ended by itself: %v", err)
			}
			c.Do(Run(Server))
			if out, err := exec.Command("flock", "-w", "100", c.Dir(2)+"/file", "true").CombinedOutput(); err != nil {
				t.Errorf("its lock stays: %v: %s", err, out)
			}
			testkit.Must(t, allAgree(c))
		})
	}
}

// A daemon is killed between recording a change and answering for it. The next one answers, and lets go of the record.
func TestKilledBeforeItsAnswer(t *testing.T) {
	c := Start(t, Options{})
	cmd := blocked(t, c, "mkdir dir; test ! -e other", "exec mv dir other", Pause(Server))
	c.Do(Kill(1), Run(1), Resume(Server))
	testkit.Must(t, cmd.Wait())
	testkit.WriteFile(t, c.Dir(1)+"/other/file", "text", 0o644)
	testkit.Eventually(t, "the log is empty", func() bool {
		c.Do(Sync(1))
		return c.Status(1).Journal == 0
	})
	testkit.Must(t, allAgree(c))
}
