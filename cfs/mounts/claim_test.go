package mounts

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

func TestClaim(t *testing.T) {
	root := t.TempDir()
	for range 2 { // by two nodes
		testkit.Must(t, Claim(root, "c0ffee", "farm"))
	}
	err := Claim(root, "beef", "lab")
	if err == nil || !strings.Contains(err.Error(), `another cluster, "farm"`) || !strings.Contains(err.Error(), "remove /var/lib/ssi-nodes/cluster") {
		t.Errorf("another cluster: %v", err)
	}
	if left, err := os.ReadDir(filepath.Join(root, NodesDir)); err != nil || len(left) != 1 {
		t.Errorf("it leaves %v, %v", left, err)
	}
	testkit.Must(t, os.Remove(filepath.Join(root, ClaimFile)))
	testkit.Must(t, Claim(root, "beef", "lab"))
}
