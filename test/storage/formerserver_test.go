package storage_test

import (
	"os"
	"testing"

	"ssi/internal/testkit"
)

// TestFormerServerRejoins: a server that was partitioned and replaced does not serve its own programs from its old
// mount when it rejoins.
func TestFormerServerRejoins(t *testing.T) {
	t.Parallel()
	c := startReserved(t, "64M")
	c.MountShared("rw")
	c.heldBy(2)
	c.Script(2, "printf old >/srv/d/file; sync /srv/d/file")
	root, err := c.Root(c.Context(), 2)
	testkit.Must(t, err)
	f, err := os.Open(root + "/run/ssi/cfs/" + c.entry().Source + "/file")
	testkit.Must(t, err)
	defer f.Close()

	testkit.Must(t, c.Loss(c.Context(), 2, 0, 1))
	c.heldBy(3)
	c.Script(3, "printf new 1<>/srv/d/file; sync /srv/d/file")
	read := make(chan string, 1)
	go func() {
		b := make([]byte, 3)
		if _, err := f.ReadAt(b, 0); err != nil {
			b = []byte(err.Error())
		}
		read <- string(b)
	}()

	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.ExpectEqual("the file on the former server", testkit.Receive(t, "the read", read), "new")
}
