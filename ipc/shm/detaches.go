package shm

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// detaches has an empty file for each shmdt(2) in progress. A thread repeats that call if iod is killed, and must not
// get EINVAL because the first attempt has already removed the mapping.
type detaches struct {
	prefix    string
	inherited sync.Map // the paths that an earlier iod has left
}

func (d *detaches) open(prefix string) {
	d.prefix = prefix
	paths, _ := filepath.Glob(prefix + "*") // the pattern is valid
	for _, path := range paths {
		var tid int
		if _, err := fmt.Sscanf(path[len(prefix):], "%d-", &tid); err == nil && unix.Kill(tid, 0) == nil {
			d.inherited.Store(path, nil)
		} else {
			_ = os.Remove(path)
		}
	}
}

func (d *detaches) path(tid int, at uint64) string { return fmt.Sprintf("%s%d-%x", d.prefix, tid, at) }

// begin records a call. A failure matters only if iod is killed.
func (d *detaches) begin(tid int, at uint64) { _ = os.WriteFile(d.path(tid, at), nil, 0o600) }

func (d *detaches) end(tid int, at uint64) {
	d.inherited.Delete(d.path(tid, at))
	_ = os.Remove(d.path(tid, at))
}

// interrupted reports whether an earlier iod has begun a call. It does so once.
func (d *detaches) interrupted(tid int, at uint64) bool {
	_, is := d.inherited.LoadAndDelete(d.path(tid, at))
	return is
}
