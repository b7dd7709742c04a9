package cluster_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestAskedTooEarly: a node that was sent a command before it joined is not mistaken for a node of the first release,
// whose commands end with their connections.
func TestAskedTooEarly(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 1, harness.WithProfile("wan"))
	c.MustFail(1, 255, []string{"node 2"}, "onnode", "2", "true")
	_, err := c.Add(c.Context())
	testkit.Must(t, err)
	c.WaitSettled(2)
	c.Expect(nil, harness.DialogPrelude+"run onnode 2 cat; ask a; pkill -9 -P 1 -xf 'ssi node'; ask b; end", "^a\nb\nstatus 0\n$")
}

// TestExitOfDyingDaemon: a command's exit status is not lost if the daemon dies before reading the notification.
func TestExitOfDyingDaemon(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	c.Must(2, "mkfifo", "/run/go")
	ended := make(chan int, 1)
	go func() {
		_, status := c.Try(1, "onnode", "2", "sh", "-c", "echo $$ >/run/go; exec sleep 98765")
		ended <- status
	}()
	c.Must(2, "sh", "-c", `read pid </run/go; pkill -STOP -xf 'ssi node'; kill $pid
while [ -e /proc/$pid ]; do sleep 0.05; done; pkill -KILL -xf 'ssi node'`)
	if status := testkit.Receive(t, "the end of onnode", ended); status != 128+int(unix.SIGTERM) {
		t.Errorf("status %d", status)
	}
}

// TestKillNodeRole kills each node daemon, including the callers', during remote commands and writes. No node leaves
// the cluster, no acknowledged write is lost, and every command continues.
func TestKillNodeRole(t *testing.T) {
	t.Parallel()
	// The lease of the wan profile leaves time to start a daemon on a busy machine.
	c := harness.Start(t, 3, harness.WithProfile("wan"))
	before := len(c.History(1))
	for n := id.Node(1); n <= 3; n++ {
		from := n%3 + 1
		var wg sync.WaitGroup
		type end struct {
			out    string
			status int
		}
		ends := make([]end, 4)
		started := make(chan struct{}, len(ends))
		c.Must(n, "mkfifo", "/run/go")
		for i := range ends {
			wg.Go(func() {
				started <- struct{}{}
				ends[i].out, ends[i].status = c.Try(from, "onnode", n.String(), "sh", "-c", "read go </run/go; echo survived; exit 3")
			})
		}
		for range ends {
			<-started
		}
		awaitProcesses(c, n, "read go", len(ends))
		c.Must(from, "clreg", "put", fmt.Sprintf("/kill/%d", n), "before")
		c.KillNodeDaemon(n)
		c.KillNodeDaemon(from)
		c.Must(n, "sh", "-c", fmt.Sprintf("for i in $(seq %d); do echo go; done >/run/go", len(ends)))
		wg.Wait()
		for _, e := range ends {
			if e.status != 3 || e.out != "survived\n" {
				t.Errorf("a command on node %d ended with status %d and %q", n, e.status, e.out)
			}
		}
		if got := c.Must(n, "clreg", "get", fmt.Sprintf("/kill/%d", n)); got != "before\n" {
			t.Errorf("node %d reads %q", n, got)
		}
		if got := c.Must(from, "onnode", n.String(), "echo", "again"); got != "again\n" {
			t.Errorf("node %d runs commands again: %q", n, got)
		}
	}
	for _, tr := range c.History(1)[before:] {
		if tr.Term == 0 {
			t.Errorf("a node changed its state: %+v", tr)
		}
	}
}

// TestKillSpawnRole kills the spawn daemon. Running commands continue, because they are children of PID 1.
func TestKillSpawnRole(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("lan"))
	c.Must(2, "mkfifo", "/run/go")
	done := make(chan string, 1)
	go func() {
		out, status := c.Try(1, "onnode", "2", "sh", "-c", "read go </run/go; echo survived")
		done <- fmt.Sprintf("%s%d", out, status)
	}()
	awaitProcesses(c, 2, "read go", 1)
	c.Must(2, "pkill", "-9", "-xf", "ssi spawn")
	c.Must(2, "sh", "-c", "echo go >/run/go")
	if got := <-done; got != "survived\n0" {
		t.Errorf("the command ended with %q", got)
	}
	c.WaitStatus(1, "commands run again", func(*api.ClusterStatus) bool {
		out, status := c.Try(1, "onnode", "2", "echo", "again")
		return status == 0 && out == "again\n"
	})
}

// awaitProcesses waits until node n has this many processes whose command line
// contains text.
func awaitProcesses(c *harness.Cluster, n id.Node, text string, want int) {
	c.T.Helper()
	c.WaitStatus(n, fmt.Sprintf("%d processes %q", want, text), func(*api.ClusterStatus) bool {
		// The bracket keeps pgrep from finding its own shell.
		out, _ := c.Try(n, "pgrep", "-fc", "["+text[:1]+"]"+text[1:])
		return strings.TrimSpace(out) == fmt.Sprint(want)
	})
}
