package ipc_test

import (
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// microseconds runs a command that prints a time, outside the process space if console is set.
func microseconds(c *harness.Cluster, console bool, command string) float64 {
	c.T.Helper()
	got := c.RunCommand(1, console, "", strings.Fields(command)...)
	if got.Status != 0 {
		c.T.Fatalf("%s: %+v", command, got)
	}
	µs, err := strconv.ParseFloat(strings.TrimSpace(got.Stdout), 64)
	testkit.Must(c.T, err)
	return µs
}

// remoteCallFloor prepares a lab with one root, and returns a function that measures the least that a system call on
// another node can cost: an intercepted call plus a TLS round trip, in microseconds.
func remoteCallFloor(c *harness.Cluster) (measure func() float64) {
	const address = "10.85.0.2:7000"
	program := filepath.Join(c.T.TempDir(), "tlstrip")
	build := exec.Command("go", "build", "-o", program, "./testdata/tlstrip")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		c.T.Fatalf("build tlstrip: %v\n%s", err, out)
	}
	text, err := os.ReadFile(program)
	testkit.Must(c.T, err)
	if got := c.RunLogin(1, string(text), "sh", "-c", "cat >/srv/tlstrip && chmod +x /srv/tlstrip"); got.Status != 0 {
		c.T.Fatalf("%+v", got)
	}
	c.Install("sysvtimes.c")
	c.StartJob(2, "tlstrip", "/srv/tlstrip serve "+address)
	c.WaitOutput(2, "cat /run/tlstrip", "listening")
	return func() float64 {
		return microseconds(c, false, "/srv/sysvtimes intercepted") + microseconds(c, false, "/srv/tlstrip time "+address)
	}
}

// lowest returns the lowest of seven results of each function, which take turns.
func lowest(measures ...func() float64) []float64 {
	results := make([]float64, len(measures))
	for i := range results {
		results[i] = math.Inf(1)
	}
	for range 7 {
		for i, measure := range measures {
			results[i] = min(results[i], measure())
		}
	}
	return results
}
