package harness

import (
	"context"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// Cluster is a lab that belongs to one test. Its methods fail the test instead of returning errors.
type Cluster struct {
	*lab.Lab
	T *testing.T
}

// Start starts a lab of n nodes and waits until they are UP and the voters are chosen. The lab is removed when the
// test ends. If the test failed, the end of each console is logged.
func Start(t *testing.T, n int, change ...func(*lab.Options)) *Cluster {
	t.Helper()
	o := lab.Options{Name: LabName(t), Nodes: n, Binary: Binary(), Timeout: testkit.Patience}
	for _, f := range change {
		f(&o)
	}
	l, err := lab.Start(t.Context(), o)
	testkit.Must(t, err)
	c := &Cluster{l, t}
	t.Cleanup(func() {
		c.checkRaces(n)
		t.Attr("processor", c.CPUTime().String()) // for the report of `make test`
		if t.Failed() {
			c.logConsoles(n)
		}
		c.collectCoverage(n)
		if err := l.Close(); err != nil {
			t.Errorf("close the lab: %v", err)
		}
	})
	// The other voters apply each membership change after the leader, which the test may crash at once.
	for _, node := range c.waitSettledOn(1, n).Nodes {
		if node.Votes() {
			c.waitSettledOn(node.Node, n)
		}
	}
	return c
}

// StartOneRoot starts a lab whose nodes have one root, and installs files from testdata in /srv.
func StartOneRoot(t *testing.T, n int, files ...string) *Cluster {
	c := Start(t, n, WithProfile("lan"), func(o *lab.Options) { o.Root = "/" })
	c.Install(files...)
	return c
}

// WithProfile selects the lab's timing profile.
func WithProfile(name string) func(*lab.Options) { return func(o *lab.Options) { o.Profile = name } }

// WithName names the lab, so that a test can have more than one.
func WithName(name string) func(*lab.Options) {
	return func(o *lab.Options) { o.Name = name + UniqueSuffix() }
}

// LabName returns a lab name that no other test or test process uses.
func LabName(t *testing.T) string {
	name := strings.NewReplacer("/", "-", "#", "-").Replace(t.Name())
	if len(name) > 24 {
		name = fmt.Sprintf("%.18s%06x", name, crc32.ChecksumIEEE([]byte(name))>>8)
	}
	return name + UniqueSuffix()
}

// UniqueSuffix returns a suffix that distinguishes concurrent test processes.
func UniqueSuffix() string { return fmt.Sprintf("-%d", os.Getpid()) }

// FirstNodes returns the node numbers 1 to n.
func FirstNodes(n int) (nodes []id.Node) {
	for i := range n {
		nodes = append(nodes, id.Node(i+1))
	}
	return nodes
}

// For returns the same lab for use in the subtest t.
func (c *Cluster) For(t *testing.T) *Cluster { return &Cluster{c.Lab, t} }

// Subtest runs f as a subtest in the same lab.
func (c *Cluster) Subtest(name string, f func(*Cluster)) {
	c.T.Run(name, func(t *testing.T) { f(&Cluster{c.Lab, t}) })
}

// Context returns a context for one step, which expires after testkit.Patience.
func (c *Cluster) Context() context.Context {
	ctx, cancel := context.WithTimeout(c.T.Context(), testkit.Patience)
	c.T.Cleanup(cancel)
	return ctx
}

// CPUTime returns the CPU time used by all nodes, or 0 if the kernel does not report it.
func (c *Cluster) CPUTime() time.Duration {
	for _, root := range []string{"/sys/fs/cgroup/unified", "/sys/fs/cgroup"} {
		b, err := os.ReadFile(filepath.Join(root, "ssi-lab-"+c.Name, "cpu.stat"))
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(b)) {
			if µs, ok := strings.CutPrefix(line, "usage_usec "); ok {
				d, _ := time.ParseDuration(strings.TrimSpace(µs) + "us")
				return d
			}
		}
	}
	return 0
}

// checkRaces fails the test if the console of one of the first n nodes has a race detector report.
func (c *Cluster) checkRaces(n int) {
	if !testkit.Race {
		return
	}
	for i := 1; i <= n; i++ {
		if _, report, found := strings.Cut(c.ConsoleLog(i), "WARNING: DATA RACE"); found {
			c.T.Errorf("a data race on node %d:%.4000s", i, report)
		}
	}
}

// ConsoleLog returns all console output of node n.
func (c *Cluster) ConsoleLog(n int) string {
	var b strings.Builder
	if err := c.Logs(context.Background(), id.Node(n), false, &b); err != nil {
		c.T.Logf("console of node %d: %v", n, err)
	}
	return b.String()
}

// logConsoles logs the last console lines of the first n nodes.
func (c *Cluster) logConsoles(n int) {
	for i := 1; i <= n; i++ {
		lines := strings.Split(strings.TrimSpace(c.ConsoleLog(i)), "\n")
		c.T.Logf("console of node %d, the end:\n%s", i, strings.Join(lines[max(0, len(lines)-40):], "\n"))
	}
}
