package migrate_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestRexecdKilledAnywhere kills rexecd at random system calls of a migration, on the source, the target and the home
// node. The process must continue on one node, with its threads, input, output, sockets and relays. The same is
// checked for the whole life of an onnode command.
func TestRexecdKilledAnywhere(t *testing.T) {
	t.Parallel()
	const program = "/usr/bin/python3 -B /tmp/crashpoints.py"
	seed, rounds := cmp.Or(os.Getenv("SSI_TEST_SEED"), fmt.Sprint(rand.Uint32())), "2"
	if allMoves() {
		rounds = "50"
	}
	t.Logf("SSI_TEST_SEED=%s", seed)
	text, err := os.ReadFile("testdata/crashpoints.py")
	testkit.Must(t, err)
	c := harness.Start(t, 3, harness.WithProfile("wan"))
	for _, n := range harness.FirstNodes(3) {
		c.RunLogin(n, string(text), "tee", "/tmp/crashpoints.py")
		c.Must(n, "sh", "-c", fmt.Sprintf("setsid -f %s killer %d </dev/null >/dev/null 2>&1", program, n))
		c.WaitConsoleOutput(n, "ss -Htln", ":7301")
	}
	c.StartJob(1, "job", program+" driver "+seed+" "+cmp.Or(os.Getenv("SSI_TEST_CRASHES"), rounds))
	var out string
	defer func() { t.Log(out) }()
	for !strings.Contains(out, "\nstatus ") {
		out = c.Must(1, "sh", "-c",
			fmt.Sprintf("while [ $(wc -c </run/job) -le %d ]; do sleep 0.5; done; cat /run/job", len(out)))
	}
	if !regexp.MustCompile(`survived [1-9]\d* crashes\nstatus 0`).MatchString(out) {
		t.Error("the process did not survive")
	}
}
