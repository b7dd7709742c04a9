package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// ClaimFile holds the ID and name of the cluster that uses a root.
const ClaimFile = NodesDir + "/cluster"

// Claim marks the root mounted at dir as belonging to a cluster. It fails if another cluster has claimed the root,
// because nodes with the same number would share their node-local paths.
func Claim(dir, id, name string) error {
	path := filepath.Join(dir, ClaimFile)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("the root is not writable: %w", err)
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".cluster-")
	if err != nil {
		return fmt.Errorf("the root is not writable: %w", err)
	}
	defer func() { _ = os.Remove(f.Name()) }()
	_, err = fmt.Fprintf(f, "%s %s\n", id, name)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("the root is not writable: %w", err)
	}
	if err = os.Link(f.Name(), path); err == nil || !errors.Is(err, fs.ErrExist) { // atomic and exclusive
		return err
	}
	return CheckClaim(dir, id)
}

// CheckClaim returns an error if another cluster has claimed the root mounted at dir.
func CheckClaim(dir, id string) error {
	b, err := os.ReadFile(filepath.Join(dir, ClaimFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	owner, called, _ := strings.Cut(strings.TrimSpace(string(b)), " ")
	if owner != id {
		return fmt.Errorf("the root belongs to another cluster, %q; if that cluster no longer exists, "+
			"remove %s from the root", called, ClaimFile)
	}
	return nil
}
