package services_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

const batchPackages = "systemd-sysv,dbus,slurmctld,slurmd,slurm-client,parallel,openmpi-bin,python3-mpi4py"

// batchJob runs the manual's job. On a node that has the file /run/hold, it records its number and waits for the crash.
const batchJob = `#!/bin/sh
if [ -e /run/hold ]; then echo $1 >/run/held; exec sleep 9999; fi
exec /srv/square $1`

// TestBatch runs the commands of docs/batch.md, and then 200 jobs through crashes under GNU parallel and under Slurm.
func TestBatch(t *testing.T) {
	testkit.Long(t, "it downloads Slurm and Open MPI, and Slurm takes minutes to repeat a job")
	c := harness.StartServices(t, 3, batchPackages, func(root string) {
		testkit.WriteFile(t, root+"/srv/job", batchJob, 0o755)
	}, func(o *lab.Options) { o.CFS = true })
	c.WaitSystemd(3)
	defer func() {
		if t.Failed() {
			t.Log(c.Try(1, "sh", "-c", "clreg get /sys/services; cat /run/ssi/services/.found; ssi status; ssi journal | tail -60"))
		}
	}()
	runBatchManual(c)

	c.Subtest("parallel", func(c *harness.Cluster) {
		c.Script(2, "mkdir /srv/parallel; touch /run/hold")
		c.StartJob(1, "parallel", "cd /srv/parallel; seq 200 | parallel -j6 --retries 3 onnode best /srv/job")
		crashDuringJob(c, 2)
		c.WaitJob(1, "parallel")
		checkSquares(c, "/srv/parallel")
		testkit.Must(c.T, c.StartNode(c.Context(), 2))
		c.WaitSystemd(3)
	})
	c.Subtest("Slurm", func(c *harness.Cluster) {
		c.Script(1, `ssi service move slurmctld 3; mkdir /srv/slurm`) // node 1 serves the root
		c.Script(1, `cd /srv/slurm; for i in $(seq 200); do sbatch /srv/job $i; done`)
		crashDuringJob(c, 2)
		waitSlurm(c, "sinfo -h -n node2 -o %T | grep -o down", "down")
		c.Script(3, "touch /run/hold")
		testkit.Must(c.T, c.StartNode(c.Context(), 2))
		c.WaitSystemd(3)
		c.WaitMatch(1, "ssi service", `slurmctld +any +3 `)
		crashDuringJob(c, 3)
		waitSlurm(c, "squeue -h && echo empty", "empty")
		checkSquares(c, "/srv/slurm")
		c.ExpectEqual("job states", c.Script(1, "squeue -h -t all -n job -o %T | sort -u"), "COMPLETED")
		c.ExpectEqual("the restarted node", c.Script(1, "srun -Q -w node2 uname -n"), "node2")
	})
}

// runBatchManual runs the page's console blocks on node 1. Where a block shows output, the command must print it.
func runBatchManual(c *harness.Cluster) {
	text, err := os.ReadFile("../docs/batch.md")
	testkit.Must(c.T, err)
	for _, block := range regexp.MustCompile("(?s)```console\n# (.*?)\n```").FindAllStringSubmatch(string(text), -1) {
		for step := range strings.SplitSeq(block[1], "\n# ") {
			command, want, _ := strings.Cut(step, "\n")
			got := c.RunLogin(1, "", "env", "-C", "/srv", "bash", "-o", "pipefail", "-c", command)
			if got.Status != 0 || want != "" && got.Stdout != want+"\n" {
				c.T.Fatalf("%s: got %+v, want %q", command, got, want)
			}
		}
	}
}

// crashDuringJob crashes node n while it runs an unfinished job.
func crashDuringJob(c *harness.Cluster, n id.Node) {
	c.T.Helper()
	c.WaitMatch(n, "touch /run/hold; cat /run/held", `^\d+\n`)
	testkit.Must(c.T, c.Crash(c.Context(), n))
}

// waitSlurm waits until a script prints want, for longer than Slurm's own timeouts.
func waitSlurm(c *harness.Cluster, script, want string) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), 7*time.Minute)
	defer cancel()
	var out string
	for range retry.Until(ctx, time.Second, 2*time.Second) {
		if out, _ = c.Try(1, "sh", "-c", script); strings.TrimSpace(out) == want {
			return
		}
	}
	c.T.Fatalf("%s prints %q, want %q", script, out, want)
}

func checkSquares(c *harness.Cluster, dir string) {
	c.T.Helper()
	var want []string
	for i := 1; i <= 200; i++ {
		want = append(want, fmt.Sprint(i*i))
	}
	c.ExpectEqual("results", c.Script(1, "cd "+dir+"; cat $(seq -f result.%g 200)"), strings.Join(want, "\n"))
}
