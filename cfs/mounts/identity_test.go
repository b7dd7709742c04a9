package mounts

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

const (
	iscsiName = "/etc/iscsi/initiatorname.iscsi"
	nvmeID    = "/etc/nvme/hostid"
)

// identityRoot is a shared root whose server is node 1.
type identityRoot struct {
	t   *testing.T
	dir string
}

// boot sets up the identity of a node whose own root is machine.
func (r identityRoot) boot(n id.Node, machine string) {
	r.t.Helper()
	nodeDir := filepath.Join(r.dir, NodesDir, n.String())
	testkit.Must(r.t, os.MkdirAll(nodeDir, 0o755))
	testkit.Must(r.t, identitySetup{r.dir, n, machine}.run(nil))
	testkit.WriteFile(r.t, nodeDir+machineID, "booted", 0o644)
}

// of returns what a node reads at a path.
func (r identityRoot) of(n id.Node, path string) string {
	r.t.Helper()
	if target, err := os.Readlink(r.dir + path); target != OwnDir+path {
		r.t.Fatalf("%s leads to %q: %v", path, target, err)
	}
	text, err := os.ReadFile(filepath.Join(r.dir, NodesDir, n.String(), path))
	testkit.Must(r.t, err)
	return string(text)
}

func TestEachNodeHasItsIdentity(t *testing.T) {
	r, installed := identityRoot{t, t.TempDir()}, t.TempDir()
	testkit.WriteFile(t, r.dir+iscsiName, "first\n", 0o600)
	testkit.WriteFile(t, installed+iscsiName, "third\n", 0o600)
	seen := map[string]bool{}
	for range 2 {
		r.boot(1, "")
		r.boot(2, t.TempDir())
		r.boot(3, installed)
		for n := id.Node(1); n <= 3; n++ {
			for _, f := range identities() {
				seen[r.of(n, f.path)] = true
			}
		}
	}
	if len(seen) != 9 || r.of(1, iscsiName) != "first\n" || r.of(3, iscsiName) != "third\n" {
		t.Errorf("the identities are %v", seen)
	}
	if made, _ := os.ReadDir(r.dir + CreatedDirs + "/etc"); len(made) != 1 || made[0].Name() != "nvme" {
		t.Errorf("the directories that count as created: %v", made)
	}
	const uuid = `[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}\n`
	if got := r.of(2, iscsiName) + r.of(2, nvmeID); !regexp.MustCompile(`^InitiatorName=iqn\..*:` + uuid + uuid + `$`).MatchString(got) {
		t.Errorf("node 2 has %q", got)
	}
}

// The nodes of an existing cluster may be in access lists under their common name.
func TestUpgradeKeepsIdentity(t *testing.T) {
	r := identityRoot{t, t.TempDir()}
	testkit.WriteFile(t, r.dir+iscsiName, "common\n", 0o600)
	testkit.WriteFile(t, r.dir+NodesDir+"/2"+machineID, "booted", 0o644)
	r.boot(1, "")
	r.boot(3, t.TempDir())
	if r.of(1, iscsiName) != "common\n" || r.of(2, iscsiName) != "common\n" || r.of(3, iscsiName) == "common\n" ||
		r.of(1, nvmeID) == r.of(2, nvmeID) {
		t.Error("node 2 must keep the common name, and all other identities must differ")
	}

	testkit.Must(t, os.Remove(r.dir+NodesDir+"/2"+iscsiName))
	if r.boot(2, t.TempDir()); r.of(2, iscsiName) == "common\n" {
		t.Error("a removed name has come back")
	}
}

// Purging and reinstalling a package, or editing by rename, replaces the link with a shared file.
func TestReplacedIdentity(t *testing.T) {
	r := identityRoot{t, t.TempDir()}
	r.boot(1, "")
	before := r.of(1, nvmeID)
	testkit.Must(t, os.Remove(r.dir+nvmeID))
	testkit.WriteFile(t, r.dir+nvmeID, "edited\n", 0o644)
	r.boot(2, t.TempDir())
	if saved, _ := os.ReadFile(r.dir + nvmeID + ".shared"); r.of(1, nvmeID) != before || r.of(2, nvmeID) == "edited\n" || string(saved) != "edited\n" {
		t.Errorf("the nodes have %q and %q, and %q is saved", r.of(1, nvmeID), r.of(2, nvmeID), saved)
	}
}

// After mklocalfile, a new node starts with a copy of one file.
func TestIdentityOfTemplate(t *testing.T) {
	r := identityRoot{t, t.TempDir()}
	r.boot(1, "")
	for node, text := range map[string]string{templateDir: "copied", "2": "copied", "3": "prepared"} {
		testkit.WriteFile(t, filepath.Join(r.dir, NodesDir, node, iscsiName), text, 0o600)
	}
	r.boot(2, t.TempDir())
	if r.boot(3, t.TempDir()); r.of(2, iscsiName) == "copied" || r.of(3, iscsiName) != "prepared" {
		t.Errorf("the nodes have %q and %q", r.of(2, iscsiName), r.of(3, iscsiName))
	}
}

func TestNameOfTheRootsLogin(t *testing.T) {
	r, machine := identityRoot{t, t.TempDir()}, t.TempDir()
	r.boot(2, machine)
	testkit.WriteFile(t, machine+api.InitiatorFile, "given\n", 0o600)
	for _, n := range []id.Node{2, 3} { // one that had another name, and a new one
		if r.boot(n, machine); r.of(n, iscsiName) != "given\n" {
			t.Errorf("node %d is %q", n, r.of(n, iscsiName))
		}
	}
}
