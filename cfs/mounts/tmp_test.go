package mounts

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"ssi/internal/testkit"
)

func hasSharedTmp(root string) bool {
	info, err := os.Stat(filepath.Join(root, sharedTmpDir))
	return err == nil && info.Mode() == fs.ModeDir|fs.ModeSticky|0o777
}

func TestInitRoot(t *testing.T) {
	fresh, interrupted := t.TempDir(), t.TempDir()
	used, _ := twoNodeRoot(t)
	testkit.Must(t, os.MkdirAll(filepath.Join(interrupted, NodesDir+".new/tmp"), 0o700))
	for root, want := range map[string]bool{fresh: true, interrupted: true, used: false} {
		testkit.Must(t, InitRoot(root))
		testkit.Equal(t, "/tmp is shared", hasSharedTmp(root), want)
	}
}

func TestShareTmp(t *testing.T) {
	root, read := twoNodeRoot(t)
	if makeLocal(root, TmpDir) == nil || makeGlobal(t.TempDir(), TmpDir) == nil {
		t.Error("a request without an effect has succeeded")
	}
	testkit.Must(t, makeGlobal(root, TmpDir))
	testkit.WriteFile(t, filepath.Join(root, sharedTmpDir, "file"), "kept", 0o600)
	if makeGlobal(root, TmpDir) == nil {
		t.Error("/tmp was shared twice")
	}
	testkit.Must(t, makeLocal(root, TmpDir))
	testkit.Must(t, InitRoot(root))
	testkit.Equal(t, "shared after mklocalfile", hasSharedTmp(root), false)
	testkit.Must(t, makeGlobal(root, TmpDir))
	testkit.Equal(t, "shared again", hasSharedTmp(root), true)
	testkit.Equal(t, "its file", read(sharedTmpDir+"/file"), "kept")
}
