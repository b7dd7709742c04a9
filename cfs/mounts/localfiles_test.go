package mounts

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

// twoNodeRoot returns a root shared by nodes 1 and 2, as node 2 sees it.
func twoNodeRoot(t *testing.T) (root string, read func(path string) string) {
	t.Helper()
	root = t.TempDir()
	for _, n := range []string{"1", "2"} {
		testkit.Must(t, os.MkdirAll(filepath.Join(root, NodesDir, n), 0o755))
	}
	testkit.Must(t, os.Symlink("2", filepath.Join(root, OwnDir))) // a bind mount on a real node
	return root, func(path string) string {
		b, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			return err.Error()
		}
		return string(b)
	}
}

func TestMakeLocal(t *testing.T) {
	root, read := twoNodeRoot(t)
	testkit.WriteFile(t, filepath.Join(root, "etc/issue"), "all", 0o600)
	testkit.Must(t, makeLocal(root, "/etc/issue"))
	if to, err := os.Readlink(filepath.Join(root, "etc/issue")); err != nil || to != OwnDir+"/etc/issue" {
		t.Errorf("a link to %q, %v", to, err)
	}
	for _, n := range []string{"1", "2", templateDir} {
		own := filepath.Join(NodesDir, n, "etc/issue")
		if info, err := os.Stat(filepath.Join(root, own)); err != nil || info.Mode() != 0o600 || read(own) != "all" {
			t.Errorf("node %s has %q, %v", n, read(own), err)
		}
	}
	testkit.WriteFile(t, filepath.Join(root, NodesDir, "2/etc/issue"), "mine", 0o600)
	testkit.Must(t, makeGlobal(root, "/etc/issue"))
	if got := read("etc/issue"); got != "mine" {
		t.Errorf("all have %q", got)
	}
	for _, n := range []string{"1", "2", templateDir} {
		if _, err := os.Lstat(filepath.Join(root, NodesDir, n, "etc/issue")); !os.IsNotExist(err) {
			t.Errorf("node %s still has one: %v", n, err)
		}
	}
	if left, _ := filepath.Glob(filepath.Join(root, "etc/.ssi-*")); len(left) > 0 {
		t.Errorf("it leaves %v", left)
	}
}

// The node-local copies of a file in a private directory are private too.
func TestMakeLocalStaysPrivate(t *testing.T) {
	root, _ := twoNodeRoot(t)
	testkit.WriteFile(t, filepath.Join(root, "root/keys/token"), "secret", 0o644)
	testkit.Must(t, os.Chmod(filepath.Join(root, "root"), 0o700))
	testkit.Must(t, makeLocal(root, "/root/keys/token"))
	for _, n := range []string{"1", "2", templateDir} {
		if info, err := os.Stat(filepath.Join(root, NodesDir, n, "root")); err != nil || info.Mode().Perm() != 0o700 {
			t.Errorf("node %s: %v, %v", n, info, err)
		}
	}
}

func TestMakeLocalDirectory(t *testing.T) {
	root, read := twoNodeRoot(t)
	testkit.WriteFile(t, filepath.Join(root, "srv/cache/a/b"), "x", 0o644)
	testkit.Must(t, os.Symlink("a/b", filepath.Join(root, "srv/cache/link")))
	testkit.Must(t, makeLocal(root, "/srv/cache"))
	for _, n := range []string{"1", "2"} {
		if got := read(filepath.Join(NodesDir, n, "srv/cache/link")); got != "x" {
			t.Errorf("node %s: %q", n, got)
		}
	}
	testkit.Must(t, makeGlobal(root, "/srv/cache"))
	if got := read("srv/cache/link"); got != "x" {
		t.Errorf("%q", got)
	}
}

// An invalid request changes nothing.
func TestMakeLocalRefuses(t *testing.T) {
	root, read := twoNodeRoot(t)
	testkit.WriteFile(t, filepath.Join(root, "etc/issue"), "all", 0o600)
	for path, says := range map[string]string{
		"etc/issue": "give an absolute path", "/": "cannot be made node-local", "/tmp/x": "cannot be made node-local", "/etc/../etc/issue": "cannot be made node-local",
		NodesDir: "cannot be made node-local", "/etc/none": "no such file",
	} {
		if err := makeLocal(root, path); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", path, err)
		}
	}
	if err := makeGlobal(root, "/etc/issue"); err == nil || !strings.Contains(err.Error(), "already shared by all nodes") {
		t.Error(err)
	}
	stray := filepath.Join(root, NodesDir, "2/etc/issue")
	testkit.WriteFile(t, stray, "other", 0o600)
	if err := makeLocal(root, "/etc/issue"); err == nil || !strings.Contains(err.Error(), "already exists") || read("etc/issue") != "all" || read(NodesDir+"/2/etc/issue") != "other" {
		t.Errorf("over a file that is there: %v", err)
	}
	testkit.Must(t, os.Remove(stray))
	testkit.Must(t, makeLocal(root, "/etc/issue"))
	if err := makeLocal(root, "/etc/issue"); err == nil || !strings.Contains(err.Error(), "is already node-local") {
		t.Error(err)
	}
	if err := makeLocal(t.TempDir(), "/etc/issue"); err == nil {
		t.Error("without a shared root")
	}
}
