package cfstest_test

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// The server omits work for a change that the next one supersedes. Both nodes must still end with the attributes of
// the last change, whichever follows a write.
func TestAttributesAfterBatch(t *testing.T) {
	c := Start(t, Options{})
	attributes := func(path string) string {
		var st unix.Stat_t
		testkit.Must(t, unix.Stat(path, &st))
		return fmt.Sprint(st.Size, st.Blocks, st.Mode, st.Nlink, st.Mtim)
	}
	for name, last := range map[string]func(*os.File) error{
		"write": func(f *os.File) error { return writeAt(f, 1, "x") },
		"chmod": func(f *os.File) error { return f.Chmod(0o604) },
		"link":  func(f *os.File) error { return os.Link(f.Name(), f.Name()+".2") },
	} {
		f := keptOpen(t, c.Dir(1)+"/"+name, "", 0)
		for i := range 200 {
			testkit.Must(t, writeAt(f, i*page, "data"))
		}
		testkit.Must(t, errors.Join(last(f), f.Sync()))
		if near, far := attributes(f.Name()), attributes(c.Dir(2)+"/"+name); near != far {
			t.Errorf("%s: the writer has the attributes %s, and another node %s", name, near, far)
		}
	}
}
