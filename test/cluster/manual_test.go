package cluster_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestManualCommands runs the console blocks of the manual. Where a block shows output, the command must print it.
func TestManualCommands(t *testing.T) {
	t.Parallel()
	name := "TestManual" + harness.UniqueSuffix()
	t.Cleanup(func() { ssiLab(t, "", "down", "--name", name) })
	block, lab := regexp.MustCompile("(?s)```console\n# (.*?)\n```"), regexp.MustCompile(`^\./ssi lab (\w+)`)
	for _, page := range []string{"../README.md", "../docs/tutorial.md"} {
		text, err := os.ReadFile(page)
		testkit.Must(t, err)
		blocks := block.FindAllStringSubmatch(string(text), -1)
		if len(blocks) == 0 {
			t.Errorf("%s has no console block", page)
		}
		for _, b := range blocks {
			for step := range strings.SplitSeq(b[1], "\n# ") {
				command, want, _ := strings.Cut(step, "\n")
				got := harness.HostScript(t, "/", lab.ReplaceAllString(command, "$$ssi lab $1 --name "+name))
				if want != "" && got != want {
					t.Fatalf("%s: %s prints %q, want %q", page, command, got, want)
				}
			}
		}
	}
}
