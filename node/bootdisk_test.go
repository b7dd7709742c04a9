package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

func TestProtectKernels(t *testing.T) {
	root := t.TempDir()
	for _, n := range []string{"2", "3"} {
		testkit.WriteFile(t, root+aptKernels+n, "", 0o644)
	}
	testkit.Must(t, protectKernels(root, kernelOrder{Node: 1, Members: []id.Node{1, 2}}, "6-old", "6-new"))
	text, _ := os.ReadFile(root + aptKernels + "1")
	if !strings.Contains(string(text), "linux-image-6-old") || !strings.Contains(string(text), "linux-image-6-new") {
		t.Errorf("got %q", text)
	}
	if all, _ := filepath.Glob(root + aptKernels + "*"); len(all) != 2 || all[1] != root+aptKernels+"2" {
		t.Errorf("got %q, want those of nodes 1 and 2", all)
	}
}
