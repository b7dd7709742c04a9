package keeper

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// A FileSet keeps exactly the files that were added and not removed, and reuses its boxes.
func TestFileSet(t *testing.T) {
	shelf, err := NewShelf()
	testkit.Must(t, err)
	set := NewFileSet(shelf)
	var readers, writers []*os.File
	for i := range 6 * MaxSet {
		r, w, err := os.Pipe()
		testkit.Must(t, err)
		testkit.Must(t, set.Add(w))
		if readers, writers = append(readers, r), append(writers, w); i%2 == 1 {
			testkit.Must(t, set.Remove(writers[i/2]))
		}
	}
	defer CloseAll(readers)
	CloseAll(writers)
	for i, r := range readers {
		if closed := sys.Events(int(r.Fd()), 0)&unix.POLLHUP != 0; closed != (i < 3*MaxSet) {
			t.Errorf("pipe %d: closed is %v", i, closed)
		}
	}
	boxes := map[*Box]bool{}
	for _, g := range set.groups {
		boxes[g.box] = true
	}
	if n := len(boxes) + len(shelf.free); n > 4 {
		t.Errorf("%d boxes for %d files", n, 3*MaxSet)
	}
}
