package harness

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"ssi/internal/retry"
	"ssi/internal/testkit"
)

const (
	// coverEnv names the directory that receives coverage data. If it is set, the binary under test is instrumented.
	coverEnv = "SSI_TEST_COVER"
	// Each instrumented process saves its counters in coverDir once per coverInterval; see lab/cover.go.
	coverDir      = "/run/ssi-cover"
	coverInterval = 500 * time.Millisecond
)

// collectCoverage saves the coverage data of those of the first n nodes that are powered on.
func (c *Cluster) collectCoverage(n int) {
	if os.Getenv(coverEnv) == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Patience)
	defer cancel()
	_ = retry.Pause(ctx, 2*coverInterval) // a daemon that misses this period contributes its previous sample
	for _, node := range FirstNodes(n) {
		root, err := c.Root(ctx, node)
		if err != nil {
			c.T.Logf("no coverage data from node %d: %v", node, err)
		} else if err := mergeCoverage(root + coverDir); err != nil {
			c.T.Errorf("coverage data of node %d: %v", node, err)
		}
	}
}

// collectHostCoverage saves and removes the coverage data of lab supervisors and of commands that ran on the host.
func collectHostCoverage() error {
	if os.Getenv(coverEnv) == "" {
		return nil
	}
	return errors.Join(mergeCoverage(coverDir), os.RemoveAll(coverDir))
}

// mergeCoverage merges the files in dir into a new subdirectory of $SSI_TEST_COVER. It works on a copy, because
// running processes keep replacing the files.
func mergeCoverage(dir string) error {
	files, err := filepath.Glob(dir + "/cov*")
	if err != nil || len(files) == 0 {
		return err
	}
	snapshot, err := os.MkdirTemp("", "ssi-cover")
	if err != nil {
		return err
	}
	defer os.RemoveAll(snapshot)
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err == nil {
			err = os.WriteFile(filepath.Join(snapshot, filepath.Base(file)), data, 0o644)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	merged, err := os.MkdirTemp(os.Getenv(coverEnv), "lab")
	if err != nil {
		return err
	}
	out, err := exec.Command("go", "tool", "covdata", "merge", "-i", snapshot, "-o", merged).CombinedOutput()
	if err != nil {
		return fmt.Errorf("merge %s: %w: %s", dir, err, out)
	}
	return nil
}
