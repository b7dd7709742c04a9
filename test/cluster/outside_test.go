package cluster_test

import (
	"os"
	"os/exec"
	"regexp"
	"testing"

	"ssi/internal/testkit"
)

// codeBlocks returns the code in one language from a page of the manual.
func codeBlocks(t *testing.T, page, language string) (code string) {
	t.Helper()
	b, err := os.ReadFile("../docs/" + page)
	testkit.Must(t, err)
	for _, m := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllSubmatch(b, -1) {
		code += string(m[1])
	}
	return code
}

// TestOutsidePrograms follows the manual: it installs the last commit from a git URL, builds a C and a Go program
// outside the repository, and runs them in a cluster.
func TestOutsidePrograms(t *testing.T) {
	testkit.Long(t, "it builds and installs a clone")
	t.Parallel()
	testkit.NeedRoot(t, "it starts a lab")
	dir := t.TempDir()
	testkit.WriteFile(t, dir+"/where.c", codeBlocks(t, "libcluster.md", "c"), 0o644)
	testkit.WriteFile(t, dir+"/where/main.go", codeBlocks(t, "libcluster.md", "go"), 0o644)
	install := regexp.MustCompile(`file://\S+`).ReplaceAllLiteralString(codeBlocks(t, "install.md", "sh"), `"file://$top"`)
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", `top=$(git rev-parse --show-toplevel); cd "$0"
		(`+install+`)
		(`+codeBlocks(t, "libcluster.md", "sh")+`)
		root/sbin/ssi version | grep -F "ssi $(ssi/packaging/version) "
		tar c where-c where-go | root/sbin/ssi lab run --name outside-$$ -n 1 -- sh -ec '
			cd /run; tar x; echo "=" $(./where-c; ./where-c NODE1; ./where-go; ./where-go NODE1)'`, dir)
	cmd.Env = append(os.Environ(), "MAKEFLAGS=", "DESTDIR="+dir+"/root", "CPATH="+dir+"/root/usr/include",
		"GOPROXY=off", "GOSUMDB=off")
	if out, err := cmd.CombinedOutput(); err != nil || !regexp.MustCompile(`=( node 1){4}\n`).Match(out) {
		t.Errorf("%v\n%s", err, out)
	}
}
