package harness

import (
	"slices"
	"strconv"
	"strings"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

// Flows is a load of scripts that have a server on node 2 and a client on node 3, and print only failures. Each of a
// client's flows creates a file in /run/flows after a round, and runs until /run/enough exists.
type Flows struct {
	c     *Cluster
	jobs  []string
	count int
}

// StartConnects starts Flows that connect sockets and open FIFOs. The lab needs a CFS root.
func (c *Cluster) StartConnects() *Flows {
	c.Script(3, "mkdir /run/flows; ssi socket share @datagrams 7070")
	f := &Flows{c: c}
	f.Add("connectload.py", 12)
	return f
}

// Add starts a script that has count flows.
func (f *Flows) Add(script string, count int) {
	f.c.Install(script)
	f.c.StartJob(2, script, "/usr/bin/python3 -BS /srv/"+script+" server")
	f.c.StartJob(3, script, "/usr/bin/python3 -BS /srv/"+script+" client")
	f.jobs, f.count = append(f.jobs, script), f.count+count
}

// AwaitProgress waits until every flow has completed another round.
func (f *Flows) AwaitProgress() {
	f.c.T.Helper()
	f.c.Must(3, "sh", "-c", "rm -f /run/flows/*")
	var done []string
	defer func() {
		if len(done) != f.count {
			f.c.T.Logf("flows with progress: %v", done)
		}
	}()
	testkit.Eventually(f.c.T, "progress of "+strconv.Itoa(f.count)+" flows", func() bool {
		show := "cd /run; cat " + strings.Join(f.jobs, " ")
		if out := f.c.Must(2, "sh", "-c", show) + f.c.Must(3, "sh", "-c", show); out != "" {
			f.logWarnings()
			f.c.T.Fatalf("a flow has failed: %s", out)
		}
		done = strings.Fields(f.c.Must(3, "ls", "/run/flows"))
		return len(done) == f.count
	})
}

// logWarnings logs the last warnings of the flows' nodes, which give the cause of an EIO.
func (f *Flows) logWarnings() {
	const most = 5
	for n := 2; n <= 3; n++ {
		lines := slices.DeleteFunc(strings.Split(f.c.ConsoleLog(n), "\n"),
			func(line string) bool { return !strings.Contains(line, "WARN") })
		f.c.T.Logf("warnings of node %d:\n%s", n, strings.Join(lines[max(0, len(lines)-most):], "\n"))
	}
}

// Stop ends the flows and checks their results.
func (f *Flows) Stop() {
	f.c.T.Helper()
	f.AwaitProgress()
	f.c.Must(3, "touch", "/run/enough")
	for _, job := range f.jobs {
		for _, n := range []id.Node{3, 2} {
			f.c.ExpectEqual("the output of "+job, f.c.WaitJob(n, job), "")
		}
	}
}
