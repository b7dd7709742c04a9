package cfstest_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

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

// A daemon ends although one of its requests is in the kernel, and waits there for a page that only the next daemon
// will read.
func TestEndWhileDroppingPages(t *testing.T) {
	c := Start(t, Options{IdleTime: time.Hour, Nodes: 1})
	testkit.WriteFile(t, c.Export+"/file", "text", 0o644)
	writer := keptOpen(t, c.Dir(1)+"/file", "text", 0)
	reader, err := os.Open(writer.Name())
	testkit.Must(t, err)
	defer reader.Close()
	testkit.Must(t, errorOf(reader.Stat()))
	c.Do(Sync(1), Silence(1))
	var calls errgroup.Group
	sent, text := c.Status(1).Messages, make([]byte, 4)
	calls.Go(func() error { return errorOf(reader.ReadAt(text, 0)) })
	testkit.Eventually(t, "the read waits for the server", func() bool { return c.Status(1).Messages > sent })
	calls.Go(func() error { return errorOf(writer.Seek(0, unix.SEEK_DATA)) }) // which drops the pages first
	testkit.Eventually(t, "a thread of the daemon waits for the page", func() bool {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", c.PID(1)))
		return slices.ContainsFunc(threads, func(thread string) bool {
			stat, _ := os.ReadFile(thread)
			return bytes.Contains(stat, []byte(") D "))
		})
	})
	c.Do(End(1), Mend(1), Run(1))
	if err := calls.Wait(); err != nil || string(text) != "text" {
		t.Errorf("%q is read: %v", text, err)
	}
}
