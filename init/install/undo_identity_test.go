package install

import (
	"os"
	"path/filepath"
	"testing"

	"ssi/cfs/mounts"
	"ssi/internal/testkit"
)

func TestUninstallRestoresIdentities(t *testing.T) {
	const name = "/etc/iscsi/initiatorname.iscsi"
	for _, usedBy := range []string{"a file before ssi", "a package since"} {
		root := fakeRoot(t)
		testkit.Must(t, Install(t.Context(), options(root)))
		for _, p := range mounts.IdentityPaths() {
			testkit.WriteFile(t, root+mounts.OwnDir+p, "mine", 0o600)
			testkit.Must(t, os.MkdirAll(root+filepath.Dir(p), 0o755))
			testkit.Must(t, os.Symlink(mounts.OwnDir+p, root+p))
		}
		testkit.Must(t, os.MkdirAll(root+mounts.CreatedDirs+"/etc/nvme", 0o755))
		if usedBy == "a package since" {
			testkit.Must(t, os.MkdirAll(root+mounts.CreatedDirs+"/etc/iscsi", 0o755))
			testkit.WriteFile(t, root+"/etc/iscsi/iscsid.conf", "", 0o644)
		}
		testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
		if info, err := os.Lstat(root + name); err != nil || info.Mode() != 0o600 || read(t, root, name) != "mine" {
			t.Errorf("%s: the name is not restored: %v", usedBy, err)
		}
		if _, err := os.Lstat(root + "/etc/nvme"); err == nil {
			t.Errorf("%s: the unused directory is left", usedBy)
		}
	}
}
