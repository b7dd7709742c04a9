//go:build labcover

package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/coverage"
	"time"
)

// This file is compiled only into the binary that `make cover` runs on lab nodes. Package test/harness collects the
// data, and has the same two constants.
const (
	coverDir      = "/run/ssi-cover"
	coverInterval = 500 * time.Millisecond
)

// The Go runtime reads GOCOVERDIR before main starts, and warns on standard error if it is unset. Many processes on a
// node have an environment of their own, so the variable must be set during package initialization.
var _ = startCoverage()

// startCoverage saves the counters periodically for the life of the process. The runtime saves them only at exit, and
// a lab ends its daemons with SIGKILL.
func startCoverage() error {
	makeCoverDir()
	go func() {
		for range time.Tick(coverInterval) {
			saveCoverage()
		}
	}()
	return os.Setenv("GOCOVERDIR", coverDir)
}

// makeCoverDir creates coverDir, writable by all users.
func makeCoverDir() {
	if os.Mkdir(coverDir, 0o777) == nil {
		_ = os.Chmod(coverDir, 0o777) // not sticky: each process replaces the metadata file
	}
}

// saveCoverage replaces the counter file of this process. Errors are ignored, because tests compare the output of
// commands and the next call tries again.
func saveCoverage() {
	makeCoverDir() // /run may have been mounted since the last call
	if coverage.WriteMetaDir(coverDir) != nil || coverage.WriteCountersDir(coverDir) != nil {
		return
	}
	// The names end with the time. Keeping the older name means that a concurrent reader always finds a file.
	files, _ := filepath.Glob(fmt.Sprintf("%s/covcounters.*.%d.*", coverDir, os.Getpid()))
	if n := len(files); n > 1 {
		_ = os.Rename(files[n-1], files[n-2])
	}
}
