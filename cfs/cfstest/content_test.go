package cfstest_test

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// A node reads what it has written without the server, and sees each change of another node.
func TestContentOfOwnWrites(t *testing.T) {
	c := startCounted(t, Options{})
	path := c.Dir(1) + "/f"
	f := openFile(t, path, os.O_WRONLY|os.O_CREATE)
	for _, step := range []struct {
		change func() error
		want   string
	}{
		{func() error { return writeAt(f, 0, "abcdef") }, "abcdef"},
		{func() error { return writeAt(f, 4, "EFG") }, "abcdEFG"},
		{func() error { return f.Truncate(2) }, "ab"},
		{func() error { return writeAt(f, 4, "e") }, "ab\x00\x00e"},
		{func() error { return errors.Join(f.Truncate(0), writeAt(f, 1, "z"), f.Chmod(0o600), f.Close()) }, "\x00z"},
	} {
		testkit.Must(t, step.change())
		hasText(t, path, step.want)
	}
	if read := c.Status(1).BytesRead; read != 0 {
		t.Errorf("the writer has fetched %d bytes", read)
	}
	other := openFile(t, c.Dir(2)+"/f", os.O_WRONLY)
	testkit.Must(t, writeAt(other, 0, "y"))
	hasText(t, path, "yz")
	testkit.Must(t, os.Truncate(path, 3))
	hasText(t, path, "yz\x00")
}

// Writes at the end of a file skip the invalidation of pages, but not after a read that has raced with one of them.
func TestReadDuringWrite(t *testing.T) {
	c := Start(t, Options{Nodes: 1})
	path := c.Dir(1) + "/f"
	writer, reader := openFile(t, path, os.O_WRONLY|os.O_CREATE), openFile(t, path, os.O_RDONLY)
	want := func(offset int64, text string) {
		t.Helper()
		got := make([]byte, len(text))
		if _, err := reader.ReadAt(got, offset); string(got) != text {
			t.Fatalf("read %q, want %q: %v", got, text, err)
		}
	}
	testkit.Must(t, writeAt(writer, 0, "a"))
	want(0, "a")
	testkit.Must(t, writeAt(writer, 1, "old"))
	testkit.Eventually(t, "the next write has to be announced", func() bool { return !c.Status(1).Changing })
	c.Do(Silence(1))
	var write errgroup.Group
	write.Go(func() error { return writeAt(writer, 1, "new") })
	testkit.Eventually(t, "the write waits", func() bool { return c.Status(1).Waiting > 0 })
	want(1, "old")
	c.Do(Mend(1))
	testkit.Must(t, write.Wait())
	want(1, "new")
}

func statOf(t *testing.T, path string) (st unix.Stat_t) {
	t.Helper()
	testkit.Must(t, unix.Stat(path, &st))
	return st
}

// The ctime of a temporary file changes with the file, and not when the server answers. All nodes report the same.
func TestCtimeOfTemporaryFile(t *testing.T) {
	c := startCounted(t, Options{})
	path := c.Dir(1) + "/tmp"
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	testkit.Must(t, err)
	defer f.Close()
	var last unix.Stat_t
	for i := range 3 {
		c.Do(Silence(1))
		testkit.Must(t, writeAt(f, i, "x"))
		early := statOf(t, path)
		c.Do(Mend(1), Sync(1))
		late := statOf(t, path)
		if early.Ctim != late.Ctim || early.Ctim.Nano() <= last.Ctim.Nano() || early.Size != int64(i+1) ||
			early.Blocks == 0 {
			t.Fatalf("after write %d: %+v, then %+v; before it: %+v", i, early, late, last)
		}
		last = late
	}
	if there, here := statOf(t, c.Dir(2)+"/tmp"), statOf(t, path); there.Ctim != here.Ctim {
		t.Errorf("the ctime is %v on the writer and %v on another node", here.Ctim, there.Ctim)
	}
}

// The attributes that tar(1) compares do not change when the server answers for a directory or a new file.
func TestAttributesAreStable(t *testing.T) {
	c := startCounted(t, Options{Delay: 10 * time.Millisecond})
	run := func(script string) {
		if out, err := c.Command(c.Dir(1), script).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
	}
	run("mkdir warm; : >warm/f") // fetches spare inodes
	var last unix.Stat_t
	for _, step := range []struct{ script, path string }{
		{"mkdir d", "/d"},
		{": >d/empty", "/d/empty"},
		{"for i in 1 2 3; do : >d/$i; done", "/d"},
		{"chmod 700 d", "/d"},
		{"mv d e", "/e"},
		{"rm e/empty", "/e"},
	} {
		run(step.script)
		early := statOf(t, c.Dir(1)+step.path)
		c.Do(Sync(1))
		late := statOf(t, c.Dir(1)+step.path)
		if early.Ctim != late.Ctim || early.Size != late.Size || early.Ctim.Nano() <= last.Ctim.Nano() {
			t.Errorf("after %s: %+v, then %+v; before it: %+v", step.script, early, late, last)
		}
		last = late
	}
	there, here := statOf(t, c.Dir(2)+"/e"), statOf(t, c.Dir(1)+"/e")
	if there.Ctim != here.Ctim || there.Size != here.Size {
		t.Errorf("the writer has %+v, and another node %+v", here, there)
	}
	run("for i in $(seq 20); do mkdir t$i; echo a >t$i/f; : >t$i/empty; tar czf t.tar t$i || exit; done")
}

// Other files show the server's ctime and blocks, although the answer to a write invalidates no attributes.
func TestAttributesAfterWrite(t *testing.T) {
	c := startCounted(t, Options{Nodes: 1})
	for i, mode := range []os.FileMode{0o644, 0o600} {
		name := fmt.Sprint("/", i)
		f, err := os.OpenFile(c.Dir(1)+name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
		testkit.Must(t, err)
		defer f.Close()
		for _, offset := range []int{1 << 20, 0, 1 << 21} { // with a hole, it is no temporary file
			testkit.Must(t, writeAt(f, offset, "x"))
			got, want := statOf(t, c.Dir(1)+name), statOf(t, c.Export+name)
			if got.Blocks != want.Blocks || got.Ctim != want.Ctim && got.Ctim != want.Mtim {
				t.Errorf("mode %o: %+v, but the server has %+v", mode, got, want)
			}
		}
	}
}

// stat(2) writes back a write-back inode only after a write.
func TestStatOfUnwrittenTwin(t *testing.T) {
	c := startCounted(t, Options{Nodes: 1})
	f, buf := twin(t, c, "/f"), make([]byte, 1)
	for range 3 {
		size := statOf(t, f.Name()).Size
		testkit.Must(t, writeAt(f, int(size), "x"))
		if got := statOf(t, f.Name()).Size; got != size+1 {
			t.Fatalf("the size is %d, want %d", got, size+1)
		}
		wantWaits(t, c, 1, 10, "100 times read and stat", func() {
			for range 100 {
				testkit.Must(t, errorOf(f.ReadAt(buf, size)))
				statOf(t, f.Name())
			}
		})
	}
}
