package cfstest_test

import (
	"encoding/binary"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// After a seek in a directory the client fetches a few names only, and the rest of the listing is still complete.
func TestSeekInDirectory(t *testing.T) {
	const files = 600
	c := Start(t, Options{Nodes: 1, FS: "ext4"})
	for i := range files {
		testkit.WriteFile(t, fmt.Sprint(c.Export, "/d/", i), "", 0o644)
	}
	local, shared := int(openFile(t, c.Export+"/d", 0).Fd()), int(openFile(t, c.Dir(1)+"/d", 0).Fd())
	one := make([]byte, 24) // a struct linux_dirent64 with a short name
	testkit.Must(t, errorOf(unix.Getdents(local, one)))
	testkit.Must(t, errorOf(unix.Seek(shared, int64(binary.NativeEndian.Uint64(one[8:])), unix.SEEK_SET)))
	testkit.Must(t, errorOf(unix.Getdents(shared, one)))
	if fetched := c.Status(1).Inodes; fetched > files/10 {
		t.Errorf("the client has fetched %d inodes for one name", fetched)
	}
	rest := 0
	for n, _ := unix.Getdents(shared, one); n > 0; n, _ = unix.Getdents(shared, one) {
		rest++
	}
	if rest != files { // "." and ".." make up for the two that were read
		t.Errorf("%d entries follow, want %d", rest, files)
	}
}
