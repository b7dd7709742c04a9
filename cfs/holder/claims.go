package holder

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"ssi/internal/keeper"
)

const (
	// claimDir has an empty file for each Claim, whose name has the format claimName.
	claimDir  = keeper.RunDir + "/lock-claims/"
	claimName = "%d-%d-%d"
)

// Claim says that processes of this node may hold locks on a file outside CFS. It is published before the lock is
// requested, so CFS can tell that the lock is lost without help from another daemon.
type Claim struct {
	File File
	// Incarnation is that of this node at the time of the request, or 0 if the locks are known to be lost.
	Incarnation uint64
}

func (c Claim) path() string {
	return claimDir + fmt.Sprintf(claimName, c.File.Dev, c.File.Ino, c.Incarnation)
}

// Publish makes the claim visible to the other daemons of the node.
func (c Claim) Publish() error {
	if err := os.MkdirAll(claimDir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(c.path(), nil, 0o644)
}

// Withdraw undoes Publish.
func (c Claim) Withdraw() error { return os.RemoveAll(c.path()) }

// Claims returns the published claims, always in the same order.
func Claims() (all []Claim, _ error) {
	entries, err := os.ReadDir(claimDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		var c Claim
		if _, err := fmt.Sscanf(e.Name(), claimName, &c.File.Dev, &c.File.Ino, &c.Incarnation); err == nil {
			all = append(all, c)
		}
	}
	return all, err
}

// LostClaims returns the holders of the claims that are lost. incarnation is the node's current one, or 0 if unknown.
func LostClaims(incarnation uint64) (lost []Set, _ error) {
	all, err := Claims()
	for _, c := range all {
		if c.Incarnation == 0 || incarnation != 0 && c.Incarnation != incarnation {
			lost = append(lost, Set{File: c.File})
		}
	}
	return lost, err
}
