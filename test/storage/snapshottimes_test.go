package storage_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// overwriting overwrites one of many files, and appends to one that another node appends to, too, so that each turn needs
// the server. It prints its longest turn.
const overwriting = `exec bash -ec 'exec 3<> <(:); most=0; echo >/run/turns
until [ -e /run/enough ]; do
	began=${EPOCHREALTIME/./}
	echo 1<>/srv/$((RANDOM % 200))/$((1 + RANDOM % 99)); echo >>/var/log.all
	took=$((${EPOCHREALTIME/./} - began)); most=$((took > most ? took : most))
	read -t 0.01 -u 3 || true
done; echo $((most / 1000)) ms'`

// TestSnapshotTimes measures snapshot and restore compared with GNU tar, with as many files as a small Debian has and
// with ten times that.
func TestSnapshotTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-snapshot` runs it")
	}
	data := make([]byte, 2<<20)
	rand.NewChaCha8([32]byte{}).Read(data)
	for _, files := range []int{20_000, 200_000} {
		t.Run(fmt.Sprint(files), func(t *testing.T) {
			root := smallRoot(t)
			for i := range files {
				size := i % 100 * 100
				if size == 0 {
					size = len(data)
					testkit.Must(t, os.Mkdir(fmt.Sprint(root, "/srv/", i/100), 0o755))
				}
				testkit.Must(t, os.WriteFile(fmt.Sprint(root, "/srv/", i/100, "/", i%100), data[:size], 0o644))
			}
			harness.HostScript(t, root, "sync -f .")
			c := harness.StartCFS(t, 3, harness.WithProfile("wan"), func(o *lab.Options) { o.Root = root })
			snapshotTimes(c, files < 100_000)
			restoreTimes(c)
		})
	}
}

// runLong runs a script that may take longer than a step of a test, with its output to a file of the host.
func runLong(c *harness.Cluster, n id.Node, beneath bool, script, output string) time.Duration {
	out, said, began := harness.CreateFile(c.T, output, ""), harness.CreateFile(c.T, output+".said", ""), time.Now()
	defer func() { _, _ = out.Close(), said.Close() }()
	status, err := c.Run(c.T.Context(), n, lab.Cmd{Args: []string{"bash", "-o", "pipefail", "-c", script}, Stdin: said,
		Stdout: out, Stderr: said, Dir: "/", Console: beneath})
	if err != nil || status != 0 {
		c.T.Fatal(script, err, harness.ReadFile(c.T, said))
	}
	return time.Since(began)
}

func snapshotTimes(c *harness.Cluster, small bool) {
	const tar = "(tar -cS --xattrs --numeric-owner -C / srv usr || test $? = 1) | wc -c" // 1: a file has changed
	const snapshot = "ssi snapshot - | wc -c"
	count := c.T.TempDir() + "/count"
	runLong(c, 1, true, tar, count) // warm the caches
	for _, run := range []struct {
		what, script string
		node         id.Node
		beneath      bool
	}{
		{"tar beneath CFS", tar, 1, true}, {"snapshot on the server", snapshot, 1, false},
		{"snapshot on a client", snapshot, 2, false}, {"tar on a client", tar, 2, false},
	} {
		if !small && run.script == tar && !run.beneath { // it takes minutes
			continue
		}
		for _, n := range []id.Node{2, 3} {
			c.Must(n, "rm", "-f", "/run/enough", "/run/turns")
			c.StartJob(n, "overwriting", overwriting)
			c.WaitOutput(n, "ls /run", "turns")
		}
		took := runLong(c, run.node, run.beneath, run.script, count)
		c.Script(1, "onall touch /run/enough")
		c.T.Logf("%s: %.1f s; longest turns of writers %s, %s; bytes %s", run.what, took.Seconds(),
			c.WaitJob(2, "overwriting"), c.WaitJob(3, "overwriting"), harness.HostScript(c.T, "/", "cat "+count))
	}
}

func restoreTimes(c *harness.Cluster) {
	dir := c.T.TempDir()
	runLong(c, 1, false, "ssi snapshot -", dir+"/snapshot")
	harness.HostScript(c.T, dir, "sync snapshot")
	for _, script := range []string{"$ssi snapshot --verify snapshot", "$ssi restore snapshot ours",
		"tar -xf snapshot --xattrs --numeric-owner; sync -f ."} {
		c.T.Logf("%s: %s", script, harness.HostScript(c.T, dir, "TIMEFORMAT='%1R s, %P%% of a processor'; time ("+script+") >/dev/null"))
	}
}
