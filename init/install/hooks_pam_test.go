package install

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

func TestEnablePAMTellsWhatIsLeft(t *testing.T) {
	root := t.TempDir()
	for _, step := range []struct{ add, says string }{
		{"etc", ""},
		{"etc/pam.d", "Add this line to /etc/pam.d/sshd"},
		{pamUpdater, "Run `pam-auth-update --package`"},
	} {
		testkit.Must(t, os.MkdirAll(filepath.Join(root, step.add), 0o755))
		var out strings.Builder
		enablePAM(t.Context(), Env{Out: &out, Err: &out}, root)
		if !strings.Contains(out.String(), step.says) || strings.Count(out.String(), "\n") != min(len(step.says), 1) {
			t.Errorf("with %s: %q", step.add, out.String())
		}
	}
}
