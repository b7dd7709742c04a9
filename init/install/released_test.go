package install

import (
	"os/exec"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/testkit"
)

// TestReleasedRecord undoes an installation of the last release, directly and after installing over it.
func TestReleasedRecord(t *testing.T) {
	for _, reinstall := range []bool{false, true} {
		dir := t.TempDir()
		testkit.Must(t, exec.Command("tar", "-xf", "../../testdata/released/e6d5524d/install.tar.xz", "-C", dir).Run())
		root := dir + "/after"
		if reinstall {
			testkit.Must(t, Install(t.Context(), options(root)))
		}
		testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
		if diff := cmp.Diff(tree(t, dir+"/before"), tree(t, root)); diff != "" {
			t.Errorf("reinstall=%v: uninstall left:\n%s", reinstall, diff)
		}
	}
}
