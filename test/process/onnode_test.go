package process_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestOnNode checks the streams, exit statuses and termination of remote commands.
func TestOnNode(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan")) // fifty concurrent commands can starve a daemon
	t.Run("streams", func(t *testing.T) {
		c := c.For(t)
		got := c.RunConsole(1, "one\ntwo\n", "onnode", "2", "sh", "-c", "cat; echo error >&2; exit 3")
		if (got != harness.Result{Stdout: "one\ntwo\n", Stderr: "error\n", Status: 3}) {
			t.Errorf("the streams are mixed: %+v", got)
		}
		got = c.RunConsole(1, "", "sh", "-c", "onnode 2 sh -c 'echo out; echo err >&2' 2>&1 >/dev/null | sed s/^/piped:/")
		if got.Stdout != "piped:err\n" {
			t.Errorf("stderr in a pipe: %+v", got)
		}
	})
	t.Run("streams that are one file keep their order", func(t *testing.T) {
		c.For(t).Expect(nil, `cd "$(mktemp -d)"; lines='for i in 1 3 5; do echo $i; echo $((i+1)) >&2; done'
			onnode -C / 2 sh -c "$lines" 2>&1 | cat; onnode --directory / 2 sh -c "$lines" >f 2>&1
			onnode -C / 2 sh -c "$lines" >>f 2>>f; cat f`, "^(1\n2\n3\n4\n5\n6\n){3}$")
	})
	t.Run("a failed read is not the end of the input", func(t *testing.T) {
		c.For(t).ExpectStatus(nil, `exec 3</proc/.local/self/mem; onnode -C / 2 cat <&3; echo $?`, 0, "^255\n$",
			"^onnode: read: input/output error\n$")
	})
	t.Run("the limit of open files", func(t *testing.T) {
		c.For(t).Expect(nil, `ulimit -Sn 200; for how in 2 '--directory / 2' 1 '2 onnode 1'; do for limit in 100 9; do
			(ulimit -Sn $limit; exec onnode -C / $how sh -c 'ulimit -Sn'); done; done`, "^(100\n9\n){4}$")
	})
	t.Run("big data", func(t *testing.T) {
		c := c.For(t)
		data := make([]byte, 32<<20)
		var seed [32]byte
		_, _ = rand.NewChaCha8(seed).Read(data)
		want := fmt.Sprintf("%x", sha256.Sum256(data))
		got := c.RunConsole(1, string(data), "sh", "-c", "onnode 2 sh -c 'tee /tmp/big' | tee /tmp/back | sha256sum; onnode 2 sha256sum </tmp/back; onnode 2 cat /tmp/big | sha256sum; onnode 2 sha256sum /tmp/big")
		if strings.Count(got.Stdout, want) != 4 || got.Status != 0 {
			t.Errorf("all four sums should be %s: %+v", want, got)
		}
	})
	t.Run("closed pipe", func(t *testing.T) {
		c := c.For(t)
		got := c.RunConsole(1, "", "bash", "-c", "onnode 2 yes | head -n 1; echo ${PIPESTATUS[*]}")
		if got.Stdout != "y\n141 0\n" || got.Stderr != "" {
			t.Errorf("head closed the pipe: %+v", got)
		}
		c.WaitProcesses(2, "yes", 0)
		got = c.RunConsole(1, "", "bash", "-c", "yes | onnode 2 head -n 1; echo ${PIPESTATUS[*]}")
		if got.Stdout != "y\n141 0\n" || got.Stderr != "" {
			t.Errorf("head on node 2 closed the pipe: %+v", got)
		}
	})
	t.Run("the signal of a closed pipe", func(t *testing.T) {
		c := c.For(t)
		got := c.RunLogin(1, "", "sh", "-c", `cd "$(mktemp -d)" && mkfifo f
			onnode -C / 2 sh -c 'echo up; exec sleep 600' >f & read up <f; kill -PIPE $!; wait $!`)
		if got.Status != 128+13 {
			t.Errorf("%+v", got)
		}
	})
	t.Run("status", func(t *testing.T) {
		c := c.For(t)
		for _, test := range []struct {
			line   string
			status int
			stderr string
		}{
			{"onnode 2 true", 0, ``},
			{"onnode 2 sh -c 'exit 77'", 77, ``},
			{"onnode 2 sh -c 'exit 255'", 255, ``},
			{"onnode 2 nosuchprogram", 127, "onnode: node 2: nosuchprogram: not found\n"},
			{"onnode 2 /etc/passwd", 126, "onnode: node 2: /etc/passwd: permission denied\n"},
			{"onnode 2 sh -c 'kill -KILL $$'; exit $?", 137, "Killed\n"},
			{"onnode 2 sh -c 'kill -TERM $$'; exit $?", 143, "Terminated\n"},
			{"onnode 2 sh -c 'kill -SEGV $$'; exit $?", 139, "Segmentation fault\n"},
		} {
			got := c.RunConsole(1, "", "sh", "-c", test.line)
			if got.Status != test.status || got.Stderr != test.stderr || got.Stdout != "" {
				t.Errorf("%s: %+v", test.line, got)
			}
		}
	})
	t.Run("many at once", func(t *testing.T) {
		c := c.For(t)
		got := c.RunConsole(1, "", "bash", "-c", `for i in $(seq 50); do echo "input $i" | onnode 2 sh -c "cat; exit $i" & pids+=($!); done
			for i in "${!pids[@]}"; do wait ${pids[$i]}; test $? = $((i+1)) || echo "command $((i+1)) ended with $?"; done`)
		lines := strings.Split(strings.TrimSpace(got.Stdout), "\n")
		seen := map[string]bool{}
		for _, l := range lines {
			seen[l] = true
		}
		for i := 1; i <= 50; i++ {
			if !seen[fmt.Sprintf("input %d", i)] {
				t.Errorf("command %d's output is missing", i)
			}
		}
		if len(lines) != 50 || got.Stderr != "" {
			t.Errorf("50 commands said %q and %q", got.Stdout, got.Stderr)
		}
	})
	t.Run("daemon", func(t *testing.T) {
		c := c.For(t)
		// As in a shell, only the pipe's reader waits for a process that still holds the output. The command has
		// exited.
		got := c.RunConsole(1, "", "onnode", "2", "sh", "-c", "setsid sleep 2000 >/dev/null 2>&1 </dev/null & echo started")
		if (got != harness.Result{Stdout: "started\n", Stderr: "", Status: 0}) {
			t.Errorf("a command that leaves a daemon: %+v", got)
		}
		c.WaitProcesses(2, "sleep 2000", 1)
		c.Must(2, "pkill", "-xf", "sleep 2000")
	})
	t.Run("client killed", func(t *testing.T) {
		c := c.For(t)
		for _, signal := range []string{"KILL", "TERM", "HUP"} {
			c.Must(1, "sh", "-c", "onnode 2 sleep 3000 >/dev/null 2>&1 </dev/null & echo $! >/run/client")
			c.WaitProcesses(2, "sleep 3000", 1)
			c.Must(1, "sh", "-c", "kill -"+signal+" $(cat /run/client)")
			c.WaitProcesses(2, "sleep 3000", 0)
		}
	})
}

// lose runs a command on node 2, makes the node fail, and checks the one line
// that the user gets.
func lose(c *harness.Cluster, what string, fail func()) {
	c.T.Helper()
	ends := make([]harness.Result, 3)
	var wg sync.WaitGroup
	c.Must(1, "rm", "-f", "/run/begun")
	for i := range ends {
		wg.Go(func() {
			ends[i] = c.RunConsole(1, "", "sh", "-c", "exec onnode 2 sh -c 'echo begun; exec sleep 4000' >>/run/begun")
		})
	}
	c.WaitProcesses(2, "sleep 4000", len(ends))
	c.WaitMatch(1, "cat /run/begun", "^(begun\n){3}$") // what is still under way is lost with the node
	fail()
	wg.Wait()
	for _, got := range ends {
		if got.Status != 255 || !strings.HasPrefix(got.Stderr, "onnode: ") || !strings.Contains(got.Stderr, "node 2") {
			c.T.Errorf("%s: %+v", what, got)
		}
		harness.ExpectOneLine(c.T, what, got.Stderr)
	}
}

// TestOnNodeLost: the other node or the network to it fails while a command runs there.
func TestOnNodeLost(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	lose(c, "the node was cut off", func() {
		testkit.Must(c.T, c.Cut(c.Context(), 2, 1, false))
		testkit.Must(c.T, c.Cut(c.Context(), 2, 3, false))
	})
	c.WaitFrozen(2, "sleep 4000")
	testkit.Must(c.T, c.Heal(context.Background(), 0, 0))
	c.WaitProcesses(2, "sleep 4000", 0)
	c.WaitState(1, 2, api.Up)
	c.WaitStatus(2, "serving", func(s *api.ClusterStatus) bool { return s.Serving })
	lose(c, "the node was crashed", func() { testkit.Must(c.T, c.Crash(c.Context(), 2)) })
	c.WaitState(1, 2, api.Down)
}

// TestCallerFenced: when the caller's node is declared dead, its remote commands end. The caller gets an error once
// its node learns of that.
func TestCallerFenced(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	done := make(chan harness.Result, 1)
	go func() { done <- c.RunConsole(3, "", "onnode", "1", "sleep", "5000") }()
	c.WaitProcesses(1, "sleep 5000", 1)
	for _, n := range []id.Node{1, 2} {
		testkit.Must(c.T, c.Cut(c.Context(), 3, n, false))
	}
	c.WaitProcesses(1, "sleep 5000", 0)
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	got := <-done
	if got.Status != 255 || !strings.HasPrefix(got.Stderr, "onnode: ") {
		t.Errorf("the caller's node lost contact: %+v", got)
	}
	harness.ExpectOneLine(t, "the caller's node lost contact", got.Stderr)
}
