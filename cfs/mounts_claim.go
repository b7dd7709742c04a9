package cfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// claimFile names the cluster whose nodes live in a root: the ID, then the name.
const claimFile = keptDir + "/cluster"

// claim makes the root that is mounted at dir that of a cluster. It fails if another cluster was first: nodes with the
// same number would have the same places.
func claim(dir, id, name string) error {
	path := filepath.Join(dir, claimFile)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("nodes could not write there: %w", err)
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".cluster-")
	if err != nil {
		return fmt.Errorf("nodes could not write there: %w", err)
	}
	defer func() { _ = os.Remove(f.Name()) }()
	_, err = fmt.Fprintf(f, "%s %s\n", id, name)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("nodes could not write there: %w", err)
	}
	if err = os.Link(f.Name(), path); err == nil || !errors.Is(err, fs.ErrExist) { // whole, and only if there is none
		return err
	}
	return checkClaim(dir, id)
}

// checkClaim fails if another cluster has claimed it.
func checkClaim(dir, id string) error {
	b, err := os.ReadFile(filepath.Join(dir, claimFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	owner, called, _ := strings.Cut(strings.TrimSpace(string(b)), " ")
	if owner != id {
		return fmt.Errorf("it is the root of another cluster, %q; if that is gone, remove %s there", called, claimFile)
	}
	return nil
}
