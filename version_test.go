package main_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

// versionHistory prints the version at each step of a repository's life. Its copies must agree.
const versionHistory = `
cp --parents .gitattributes packaging/version "$0"; cd "$0"
commit() { GIT_COMMITTER_DATE=$1Z git -c user.name=a -c user.email=a@example.org commit -qam a --allow-empty; }
git init -q; git add .
commit 2026-12-28T09:00:00; packaging/version
echo >>.gitattributes; packaging/version
commit 2026-12-28T10:00:00; git tag v0.1; packaging/version
git clone -q --depth 1 "file://$PWD" shallow; git archive --prefix archive/ HEAD | tar x
test "$(shallow/packaging/version)" = "$(packaging/version)"
test "$(TZ=XXX-9 archive/packaging/version)" = "$(packaging/version)"
commit 2027-01-01T00:00:00; git tag v1.0-rc1; packaging/version
commit 2027-01-02T00:00:00; git tag v1.0; packaging/version
commit 2027-01-03T00:00:00; packaging/version`

func TestVersionsAscend(t *testing.T) {
	dpkg := testkit.Program(t, "dpkg")
	cmd := exec.Command("sh", "-ec", versionHistory, t.TempDir())
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	// The releases, and a late commit, in the former scheme.
	all := append([]string{"0.504+gc1cbc393", "0.1226+ge6d5524d", "0.1827+g74e740e2"}, strings.Fields(string(out))...)
	for i, version := range all[1:] {
		if out, err := exec.Command(dpkg, "--compare-versions", all[i], "lt", version).CombinedOutput(); err != nil || len(out) > 0 {
			t.Errorf("%s does not sort after %s: %v %s", version, all[i], err, out)
		}
	}
}
