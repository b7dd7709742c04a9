package process_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

const (
	// pendingCalls is the default number of concurrently pending calls. SSI_PENDING overrides it, up to 100000, with
	// at most pendingEach per node. It is capped at half of the host's spare PIDs (kernel.pid_max), threads and
	// memory.
	pendingCalls = 3000
	pendingEach  = 12000
	// userCalls equals the limit in internal/gate.
	userCalls = 256
	// nodeMemory bounds the daemon, in KiB, however many calls wait.
	nodeMemory = 256 << 10
)

// flood is a receiver on a node that will stop responding, and threads on other nodes that each send it a signal.
type flood struct {
	*harness.Cluster
	who      []string // runs a command as a user
	dir      string   // directory for its files on each node, writable by the user
	programs string
	silent   id.Node
	receiver string // its PID
}

// startFlood starts a receiver on node silent and at most total threads on nodes 1
// to silent-1; it returns how many there are.
func startFlood(c *harness.Cluster, programs string, silent id.Node, who []string, total int) (f *flood, n int) {
	c.T.Helper()
	f = &flood{Cluster: c, who: who, dir: fmt.Sprintf("/tmp/flood%d", len(who)), programs: programs, silent: silent}
	for n := id.Node(1); n <= silent; n++ {
		c.Must(n, "sh", "-c", fmt.Sprintf("mkdir %s && chmod 777 %[1]s", f.dir))
	}
	f.background(silent, fmt.Sprintf("ulimit -i unlimited 2>/dev/null; exec %s/receive %s/receiver %s/counts", programs, f.dir, f.dir))
	f.receiver = f.file(silent, "receiver")
	senders := int(silent) - 1
	for i := range senders {
		f.background(id.Node(i+1), fmt.Sprintf("exec %s/pend %s %d %d %s", programs, f.receiver, total*i/senders, total*(i+1)/senders, f.dir))
	}
	for i := range senders {
		var pid, threads int
		if _, err := fmt.Sscan(f.file(id.Node(i+1), "ready"), &pid, &threads); err != nil || threads == 0 {
			c.T.Fatalf("the threads of node %d: %d, %v", i+1, threads, err)
		}
		n += threads
	}
	return f, n
}

// background starts a script of bash as the user.
func (f *flood) background(n id.Node, script string) {
	f.T.Helper()
	got := f.RunLogin(n, "", slices.Concat(f.who, []string{"bash", "-c", fmt.Sprintf("setsid bash -c '%s' </dev/null >/dev/null 2>&1 &", script)})...)
	if got.Status != 0 {
		f.T.Fatalf("node %d: %s: %+v", n, script, got)
	}
}

// file waits for a file of the flood and reads it.
func (f *flood) file(n id.Node, name string) (text string) {
	f.T.Helper()
	testkit.Eventually(f.T, fmt.Sprintf("%s on node %d", name, n), func() bool {
		out, status := f.Try(n, "cat", filepath.Join(f.dir, name))
		text = strings.TrimSpace(out)
		return status == 0
	})
	return text
}

// waiting is how many threads of all nodes are in rt_sigqueueinfo(2).
func (f *flood) waiting() int {
	f.T.Helper()
	return f.sum(fmt.Sprintf(`cat /proc/$pid/task/*/syscall 2>/dev/null | grep -c '^%d '`, syscall.SYS_RT_SIGQUEUEINFO))
}

// unfinished is how many sending threads of all nodes have not exited, including those that have yet to call.
func (f *flood) unfinished() int {
	f.T.Helper()
	return f.sum(`awk '/^Threads:/ { print $2 - 1 }' /proc/$pid/status`)
}

// sum adds the numbers that a command prints on the sending nodes, where $pid is the sender.
func (f *flood) sum(command string) (n int) {
	f.T.Helper()
	script := fmt.Sprintf(`read pid threads <%s/ready && %s; true`, f.dir, command)
	for i := id.Node(1); i < f.silent; i++ {
		k, err := strconv.Atoi(strings.TrimSpace(f.Must(i, "sh", "-c", script)))
		testkit.Must(f.T, err)
		n += k
	}
	return n
}

// end waits for all calls to return. It returns each call's result and how often its signal arrived.
func (f *flood) end() (told map[int]syscall.Errno, came map[int]int) {
	f.T.Helper()
	told, came = map[int]syscall.Errno{}, map[int]int{}
	for n := id.Node(1); n < f.silent; n++ {
		pairs(f.Cluster, f.file(n, "sent"), func(v, e int) { told[v] = syscall.Errno(e) })
	}
	f.Must(f.silent, "kill", "-TERM", f.receiver)
	pairs(f.Cluster, f.file(f.silent, "counts"), func(v, n int) { came[v] = n })
	return told, came
}

// TestPendingCalls: many calls wait for an unresponsive node. The daemon survives with bounded memory, other users'
// calls proceed, and every call gets the right result when the node returns.
func TestPendingCalls(t *testing.T) {
	t.Parallel()
	total := pendingCalls
	if s := os.Getenv("SSI_PENDING"); s != "" {
		var err error
		if total, err = strconv.Atoi(s); err != nil || total < userCalls || total > 100000 {
			t.Fatalf("SSI_PENDING is %q, want %d to 100000", s, userCalls)
		}
	}
	if most := spareThreads(t); total > most {
		t.Logf("%d calls, and not %d: the machine has no more", most, total)
		total = most
	}
	dir := testkit.Dir(t)
	harness.Compile(t, filepath.Join(dir, "pend"), "../testdata/pending/pend.c")
	harness.Compile(t, filepath.Join(dir, "receive"), "../testdata/storm/receive.c")
	senders := max(2, (total+pendingEach-1)/pendingEach)
	silent := id.Node(senders + 1)
	// The lease of the wan profile is longer than the node is silent.
	c := harness.Start(t, senders+1, harness.WithProfile("wan"), func(o *lab.Options) { o.Share = append(o.Share, dir) })
	pid, _, files := c.NodeDaemon(1)

	// Each user's pending calls are limited, so that other users' calls can proceed.
	alice := []string{"setpriv", "--reuid", "23401", "--regid", "23401", "--clear-groups"}
	user, n := startFlood(c, dir, silent, alice, senders*2*userCalls)
	other := strings.TrimSpace(c.RunLogin(2, "", "sh", "-c", "setsid sleep 4720 </dev/null >/dev/null 2>&1 & echo $!").Stdout)
	testkit.Must(c.T, c.Pause(c.Context(), silent))
	paused := time.Now()
	user.release()
	testkit.Eventually(c.T, "the calls above the limit are refused", func() bool {
		return user.unfinished() == senders*userCalls && user.waiting() == senders*userCalls
	})
	if got := c.RunLogin(1, "", slices.Concat(harness.Nobody(), []string{"sh", "-c", "kill -0 " + other})...); got.Status != 1 || !strings.Contains(got.Stderr, "not permitted") {
		t.Errorf("a call of another user: %+v", got)
	}
	c.Expect(nil, "kill -0 "+other, `^$`)
	if k := user.waiting(); k != senders*userCalls {
		t.Errorf("%d calls of the user wait after others' calls ended, want %d", k, senders*userCalls)
	}
	testkit.Must(c.T, c.Resume(c.Context(), silent))
	t.Logf("%d threads of a user, silence of %v", n, time.Since(paused))
	refused := user.check(n)
	if refused != n-senders*userCalls {
		t.Errorf("%d calls were refused, want %d", refused, n-senders*userCalls)
	}

	root, n := startFlood(c, dir, silent, nil, total)
	testkit.Must(c.T, c.Pause(c.Context(), silent))
	paused = time.Now()
	root.release()
	testkit.Eventually(c.T, "all calls wait", func() bool { return root.waiting() == n })
	c.Must(1, "clusternode_num")
	testkit.Must(c.T, c.Resume(c.Context(), silent))
	t.Logf("%d threads of root (of %d that were wanted), silence of %v", n, total, time.Since(paused))
	if refused := root.check(n); refused != 0 {
		t.Errorf("%d calls of root were refused", refused)
	}

	after, memory, _ := c.NodeDaemon(1)
	t.Logf("the daemon took up to %d KiB", memory)
	if after != pid {
		t.Errorf("the daemon was process %s, is %s", pid, after)
	}
	if memory > nodeMemory {
		t.Errorf("the daemon took up to %d KiB", memory)
	}
	testkit.Eventually(c.T, "no descriptor is left", func() bool {
		_, _, now := c.NodeDaemon(1)
		return now <= files+3*harness.KeptCallers+harness.KeptSockets
	})
}

// spareThreads is half of how many threads the machine could make.
func spareThreads(t *testing.T) int {
	t.Helper()
	least := 0
	for _, x := range []struct {
		path, field string
		threads     func(n int) int
	}{
		{"/proc/sys/kernel/pid_max", "", func(n int) int { return n }},
		{"/proc/sys/kernel/threads-max", "", func(n int) int { return n }},
		{"/proc/meminfo", "MemAvailable:", func(kib int) int { return kib / 64 }},
	} {
		b, err := os.ReadFile(x.path)
		testkit.Must(t, err)
		_, text, _ := strings.Cut(string(b), x.field)
		n, err := strconv.Atoi(strings.Fields(text)[0])
		testkit.Must(t, err)
		if n = x.threads(n); least == 0 || n < least {
			least = n
		}
	}
	return least / 2
}

// release lets all threads go.
func (f *flood) release() {
	f.T.Helper()
	for n := id.Node(1); n < f.silent; n++ {
		f.Must(n, "touch", filepath.Join(f.dir, "go"))
	}
}

// check accounts for all n calls, and returns how many were refused.
func (f *flood) check(n int) (refused int) {
	f.T.Helper()
	told, came := f.end()
	if len(told) != n {
		f.T.Errorf("%d calls of %d are accounted for", len(told), n)
	}
	wrong := map[string]int{}
	for v, e := range told {
		switch {
		case e == 0 && came[v] == 1:
		case e == syscall.EAGAIN && came[v] == 0:
			refused++
		default:
			wrong[fmt.Sprintf("%v, and came %d times", e, came[v])]++
		}
	}
	if len(wrong) != 0 {
		f.T.Errorf("calls with a wrong end: %v", wrong)
	}
	return refused
}
