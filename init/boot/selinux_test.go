package boot

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// TestRequestRelabel: the mark is created, keeps its options, and gets the label of /etc if that has one.
func TestRequestRelabel(t *testing.T) {
	testkit.NeedRoot(t, "it sets security attributes")
	const label = "system_u:object_r:etc_t:s0\x00"
	root := t.TempDir()
	mark := root + "/" + relabelMark
	testkit.Must(t, os.Mkdir(root+"/etc", 0o755))
	testkit.Must(t, requestRelabel(root))
	if _, err := os.Stat(mark); err != nil {
		t.Fatal(err)
	}

	testkit.Must(t, os.WriteFile(mark, []byte("-F"), 0o644))
	testkit.Must(t, unix.Setxattr(root+"/etc", labelName, []byte(label), 0))
	testkit.Must(t, requestRelabel(root))
	got := make([]byte, maxLabel)
	n, err := unix.Getxattr(mark, labelName, got)
	testkit.Must(t, err)
	if options, _ := os.ReadFile(mark); string(got[:n]) != label || string(options) != "-F" {
		t.Errorf("the mark has the label %q and the options %q", got[:n], options)
	}
}
